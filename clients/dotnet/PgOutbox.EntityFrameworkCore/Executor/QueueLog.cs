using Microsoft.Extensions.Logging;

namespace PgOutbox;

// The log of one queue. The texts call the event's id MessageId, because Serilog overwrites a property named EventId.
// The entries that had EventId in 1.6.0 keep it as a field outside their text.
#pragma warning disable SYSLIB1015
internal sealed partial class QueueLog(string queue, ILoggerFactory logs)
{
    private const string Attempt =
        "Queue {Queue}: attempt {Attempt} at event {MessageId} ({EventType} of {AggregateType} {AggregateId})";

    private readonly ILogger log = logs.CreateLogger($"PgOutbox.{queue}");
    private readonly RepeatedError beginError = new();
    private readonly RepeatedError batchError = new();
    private readonly RepeatedError giveBackError = new();
    private bool hasWarnedOfEventOutside;

    public Exception? RecentBeginError => beginError.Recent;

    public void Receiving(int concurrency) => LogReceiving(queue, concurrency);

    public void CannotReceive(Exception error) => LogCannotReceive(error, queue, error.Message);

    public void CannotListen(Exception error) => LogCannotListen(error, queue);

    public void Ended(QueueMessage[] messages, bool wasThere)
    {
        foreach (var message in messages)
        {
            LogEnded(queue, message.Id, message.Id, wasThere ? "is handled" : "was no longer there");
        }
    }

    public void Halved(QueueMessage[] batch, Failure failure) => LogHalved(failure.Error, queue, batch.Length);

    // A batch gets one entry, with the fields of its first message.
    public void Failed(QueueMessage[] messages, Failure failure)
    {
        var level = failure.RetryAfter is null ? LogLevel.Error : LogLevel.Warning;
        var first = messages[0];
        if (messages.Length == 1)
        {
            LogFailed(level, failure.Error, first.Id,
                queue, first.Attempt, first.Id, first.Type, first.AggregateType, first.AggregateId);
        }
        else
        {
            LogBatchFailed(level, failure.Error,
                queue, first.Attempt, first.Id, first.Type, first.AggregateType, first.AggregateId, messages.Length);
        }
    }

    public void FailedOnlyTogether(QueueMessage[] messages, Exception error)
    {
        var first = messages[0];
        if (batchError.IsWorthLogging(error))
        {
            LogFailedOnlyTogether(error,
                queue, first.Attempt, first.Id, first.Type, first.AggregateType, first.AggregateId, messages.Length);
        }
    }

    public void CannotBegin(Exception error)
    {
        if (beginError.IsWorthLogging(error))
        {
            LogCannotBegin(error, queue, error.Message);
        }
    }

    public void CannotGiveBack(QueueMessage message, Exception error)
    {
        if (giveBackError.IsWorthLogging(error))
        {
            LogCannotGiveBack(error, queue, message.Id, message.Id);
        }
    }

    public void Slow(QueueMessage message) =>
        LogSlow(queue, message.Attempt, message.Id, message.Type, message.AggregateType, message.AggregateId);

    public void CannotPark(QueueMessage message) =>
        LogCannotPark(queue, message.Attempt, message.Id, message.Type, message.AggregateType, message.AggregateId);

    public void EventOutside()
    {
        if (!Interlocked.Exchange(ref hasWarnedOfEventOutside, true))
        {
            LogEventOutside(queue);
        }
    }

    [LoggerMessage(1, LogLevel.Information, "Queue {Queue} is receiving, for up to {Concurrency} handlers at once.")]
    private partial void LogReceiving(string queue, int concurrency);

    [LoggerMessage(2, LogLevel.Error, "Queue {Queue} cannot receive, and keeps trying. {Reason}")]
    private partial void LogCannotReceive(Exception error, string queue, string reason);

    [LoggerMessage(3, LogLevel.Debug, "Queue {Queue}: event {MessageId} {Outcome}.")]
    private partial void LogEnded(string queue, Guid messageId, Guid EventId, string outcome);

    [LoggerMessage(EventId = 4, Message = Attempt + " has failed.")]
    private partial void LogFailed(
        LogLevel level, Exception error, Guid EventId,
        string queue, int attempt, Guid messageId, string eventType, string aggregateType, string aggregateId);

    [LoggerMessage(5, LogLevel.Warning, "Queue {Queue} could not begin a message, and gives it back untried. {Reason}")]
    private partial void LogCannotBegin(Exception error, string queue, string reason);

    [LoggerMessage(6, LogLevel.Warning, "Queue {Queue} could not give back event {MessageId}, and keeps trying.")]
    private partial void LogCannotGiveBack(Exception error, string queue, Guid messageId, Guid EventId);

    [LoggerMessage(7, LogLevel.Warning,
        Attempt + " has run for a minute. Set the queue's Timeout to end such attempts.")]
    private partial void LogSlow(
        string queue, int attempt, Guid messageId, string eventType, string aggregateType, string aggregateId);

    [LoggerMessage(8, LogLevel.Warning,
        Attempt + " counts as an ordinary failure, because parking needs outbox 1.7.0 or newer in the database.")]
    private partial void LogCannotPark(
        string queue, int attempt, Guid messageId, string eventType, string aggregateType, string aggregateId);

    [LoggerMessage(9, LogLevel.Warning,
        "A handler of queue {Queue} has saved an event outside the message's transaction, so a retry repeats it. " +
        "Add events to the handler's own context.")]
    private partial void LogEventOutside(string queue);

    [LoggerMessage(10, LogLevel.Debug, "Queue {Queue} cannot listen, and only polls for now.")]
    private partial void LogCannotListen(Exception error, string queue);

    [LoggerMessage(11, LogLevel.Debug, "Queue {Queue}: a batch of {Count} messages has failed, and is halved.")]
    private partial void LogHalved(Exception error, string queue, int count);

    [LoggerMessage(EventId = 12, Message = Attempt + " has failed, with its whole batch of {Count} messages.")]
    private partial void LogBatchFailed(
        LogLevel level, Exception error,
        string queue, int attempt, Guid messageId, string eventType, string aggregateType, string aggregateId,
        int count);

    [LoggerMessage(13, LogLevel.Warning,
        Attempt + " has failed in a batch of {Count} messages, which have all succeeded in smaller batches.")]
    private partial void LogFailedOnlyTogether(
        Exception error,
        string queue, int attempt, Guid messageId, string eventType, string aggregateType, string aggregateId,
        int count);
}
