using System.Diagnostics;
using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

// Makes the attempts at a delivery, and decides what becomes of its messages after a failure.
// Without an alarm it serves a test: it logs no failure, but throws the first one.
internal sealed class QueueDispatcher(
    QueueDefinition queue, IServiceScopeFactory scopes, QueueReceiver receiver, QueueLog log, Alarm? alarm)
{
    public static readonly TimeSpan PauseAfterTrouble = TimeSpan.FromSeconds(1);

    private readonly RepeatedError beginError = new();
    private readonly RepeatedError batchError = new();
    private readonly RepeatedError giveBackError = new();

    public Exception? RecentBeginError => beginError.Recent;

    private bool IsTest => alarm is null;

    // After "stopping", no further attempt begins. "aborting" gives up on the running one.
    public async Task HandleAsync(Delivery delivery, CancellationToken stopping, CancellationToken aborting)
    {
        while (delivery.Next() is { } part)
        {
            // The parts that wait for this one would lose an attempt when their lease ends.
            if (delivery.Age > QueueReceiver.Lease / 2)
            {
                await GiveBackAsync(new(delivery.RemoveAll()), stopping);
            }
            await AttemptAsync(delivery, part, stopping, aborting);
        }
        if (delivery.HalvedBy is { } error && delivery.Handled == delivery.Messages.Length
            && batchError.IsWorthLogging(error))
        {
            log.FailedOnlyTogether(delivery.Messages, error);
        }
    }

    private async Task AttemptAsync(
        Delivery delivery, QueueMessage[] part, CancellationToken stopping, CancellationToken aborting)
    {
        using var telemetry = new QueueTelemetry(queue, part);
        // A message that waits for a connection must be given back before its lease ends, or it loses an attempt.
        using var beginning = CancellationTokenSource.CreateLinkedTokenSource(stopping);
        beginning.CancelAfter(IsTest ? Timeout.InfiniteTimeSpan : QueueReceiver.Lease / 2);
        var attempt = new QueueAttempt(queue, receiver.Connection, log, part);
        try
        {
            if (await attempt.RunAsync(scopes, beginning.Token, aborting))
            {
                delivery.Handled += part.Length;
                telemetry.Record(part.Length, failure: null);
                log.Ended(part, wasThere: true);
            }
            else
            {
                await GiveBackAsync(AfterRefusal(delivery, part), stopping);
            }
        }
        catch (Exception error)
        {
            var returns = attempt.HasBegun && !attempt.IsStopped
                ? AfterFailure(delivery, part, new Failure(error), attempt.HasHung, telemetry)
                : AfterNoTry(delivery, part, error, isStop: attempt.IsStopped || stopping.IsCancellationRequested);
            await GiveBackAsync(returns, stopping);
            if (IsTest && returns is not null)
            {
                throw;
            }
        }
    }

    // The queue has not let the part be taken. This and the following methods return what must be given back.
    private Returns? AfterRefusal(Delivery delivery, QueueMessage[] part)
    {
        if (part.Length > 1)
        {
            delivery.Halve(part);
            return null;
        }
        log.Ended(part, wasThere: false);
        // A message of a batch may still be there, behind one that another handler has got.
        return queue.HasBatches ? new([.. part, .. delivery.RemoveFollowers(part)]) : null;
    }

    private Returns? AfterFailure(
        Delivery delivery, QueueMessage[] part, Failure failure, bool hasHung, QueueTelemetry telemetry)
    {
        // The halves would repeat a hang, or call a service that has asked for a pause.
        if (part.Length > 1 && !hasHung && failure.RetryAfter is null)
        {
            telemetry.Record(messages: 0, failure);
            log.Halved(part, failure);
            delivery.HalvedBy ??= failure.Error;
            delivery.Halve(part);
            return null;
        }
        telemetry.Record(part.Length, failure);
        if (!IsTest)
        {
            log.Failed(part, failure);
        }
        var untried = IsTest || failure.RetryAfter is not null ? delivery.RemoveAll() : delivery.RemoveFollowers(part);
        return new(untried, failure.RetryAfter) { Failed = part, Failure = failure };
    }

    private Returns AfterNoTry(Delivery delivery, QueueMessage[] part, Exception error, bool isStop)
    {
        QueueMessage[] untried = [.. part, .. delivery.RemoveAll()];
        if (isStop || IsTest)
        {
            return new(untried);
        }
        var cause = error is OperationCanceledException
            ? new TimeoutException("The wait ran out. The pool may be too small, or handlers block threads.", error)
            : new Failure(error).Error;
        if (beginError.IsWorthLogging(cause))
        {
            log.CannotBegin(cause);
        }
        return new(untried, PauseAfterTrouble);
    }

    // Returns after two tries, because the first may only find that the kept connection is dead. Further tries hold no
    // place. They end with the length of a lease, by when the messages have returned by themselves.
    private async Task GiveBackAsync(Returns? returns, CancellationToken stopping)
    {
        if (returns is not { All: [var first, ..] }
            || await TryGiveBackAsync(returns) is null
            || await TryGiveBackAsync(returns) is not { } error)
        {
            return;
        }
        _ = KeepTryingAsync();
        if (giveBackError.IsWorthLogging(error))
        {
            log.CannotGiveBack(first, error);
        }

        async Task KeepTryingAsync()
        {
            var clock = Stopwatch.StartNew();
            do
            {
                await Task.Delay(PauseAfterTrouble, stopping).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            }
            while (await TryGiveBackAsync(returns) is not null
                && clock.Elapsed < QueueReceiver.Lease
                && !stopping.IsCancellationRequested);
        }
    }

    private async Task<Exception?> TryGiveBackAsync(Returns returns)
    {
        try
        {
            await receiver.GiveBackAsync(returns);
            alarm?.RingAfter(returns.DueAfter);
            return null;
        }
        catch (Exception error)
        {
            return error;
        }
    }
}
