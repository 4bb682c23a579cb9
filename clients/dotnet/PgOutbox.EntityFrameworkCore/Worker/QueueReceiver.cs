using System.Text;
using System.Text.Json;
using Npgsql;

namespace PgOutbox;

// Receives the messages of a queue, and gives them back.
internal sealed class QueueReceiver(QueueDefinition queue, ControlConnection control, QueueLog log, bool isTest = false)
{
    // A received message must be taken within this time. After a crash, it waits as long.
    public static readonly TimeSpan Lease = TimeSpan.FromSeconds(10);

    public const int LargestBatch = 1000;

    private static readonly JsonDocumentOptions AnyDepth = new() { MaxDepth = int.MaxValue };

    private bool canReceiveMany;

    // Returns at most one batch for each slot. With "singly", even a queue with batches gets batches of one message.
    public async Task<List<Batch>> ReceiveAsync(int slots, bool singly, CancellationToken token)
    {
        try
        {
            if (singly || queue.BatchSize is not { } size)
            {
                var messages = await ReceiveAsync(Sql.Receive, Math.Min(slots, LargestBatch), token);
                return messages.ConvertAll(message => new Batch([message]));
            }
            await RequireBatchesAsync(token);
            return await ReceiveAsync(Sql.ReceiveMany, size, token) is [_, ..] many ? [new([.. many])] : [];
        }
        catch (PostgresException error) when (Remedy(error) is { } remedy)
        {
            canReceiveMany = false;
            throw new InvalidOperationException(remedy, error);
        }
    }

    // Records the failure, if there is one, and does what it asks for.
    public async Task GiveBackAsync(GiveBack giveBack)
    {
        var (messages, failure) = (giveBack.All, giveBack.Failure);
        var ids = Array.ConvertAll(messages, message => message.Id);
        var attempts = Array.ConvertAll(messages, message => message.Attempt);
        // It asks each time, because the database may be updated under a running worker.
        if (giveBack.IsSnooze && await control.QueryAsync(Sql.CanSnooze, []) is [[true]])
        {
            await control.QueryAsync(Sql.SnoozeAll, [queue.Name, ids, attempts, giveBack.Wait]);
            return;
        }
        var parks = failure is { Parks: true } && await control.QueryAsync(Sql.CanPark, []) is [[true]];
        try
        {
            await RecordAsync(failure?.Text);
        }
        catch (PostgresException error) when (error.SqlState == PostgresErrorCodes.UntranslatableCharacter)
        {
            await RecordAsync(Encoding.ASCII.GetString(Encoding.ASCII.GetBytes(failure!.Text)));
        }
        if (failure is { Parks: true } && !parks)
        {
            log.CannotPark(messages[0]);
        }

        Task RecordAsync(string? text) => control.QueryAsync(
            parks ? Sql.GiveBackAndPark : Sql.GiveBackAll,
            [queue.Name, ids, attempts, giveBack.Failed.Length, text, giveBack.Wait]);
    }

    // A value that is no string keeps its JSON, so that no header can stop the queue.
    private static Dictionary<string, string> ToHeaders(string json)
    {
        using var document = JsonDocument.Parse(json, AnyDepth);
        return document.RootElement.ValueKind == JsonValueKind.Object
            ? document.RootElement.EnumerateObject().ToDictionary(header => header.Name, header => $"{header.Value}")
            : [];
    }

    private async Task<List<QueueMessage>> ReceiveAsync(string sql, int count, CancellationToken token)
    {
        var statements = isTest ? $"{Sql.Testing}; {sql}" : sql;
        var rows = await control.QueryAsync(statements, [queue.Name, count, Lease], token);
        return rows.ConvertAll(ToMessage);
    }

    // It asks first, because a call of a missing function would fill the server's log.
    private async Task RequireBatchesAsync(CancellationToken token)
    {
        canReceiveMany = canReceiveMany || await control.QueryAsync(Sql.CanReceiveMany, [], token) is [[true]];
        if (!canReceiveMany)
        {
            throw new InvalidOperationException(
                "The database has no outbox, or one that is too old: a batch handler needs version 1.7.0 or newer. " +
                "Install or update the extension, or run the current kit.");
        }
    }

    private string? Remedy(PostgresException error) => error.SqlState switch
    {
        PostgresErrorCodes.InvalidSchemaName or PostgresErrorCodes.UndefinedFunction =>
            "The database has no outbox, or one that is too old: queues need version 1.6.0 or newer. " +
            "Install or update the extension, or run the current kit.",
        PostgresErrorCodes.UndefinedObject =>
            $"The queue \"{queue.Name}\" does not exist. Create it with outbox.subscribe_queue().",
        PostgresErrorCodes.InsufficientPrivilege =>
            $"This role may not receive from the queue \"{queue.Name}\". Call outbox.grant_consumer() for it, " +
            "and pass it as the role to outbox.subscribe_queue().",
        PostgresErrorCodes.ReadOnlySqlTransaction =>
            "The context's connection is read-only, as on a standby. A queue needs the primary: with several hosts, " +
            "add Target Session Attributes=primary to the connection string.",
        _ => null,
    };

    private QueueMessage ToMessage(object[] row)
    {
        var message = new QueueMessage
        {
            Id = (Guid)row[0],
            Type = (string)row[1],
            AggregateType = (string)row[2],
            AggregateId = (string)row[3],
            AggregateVersion = row[4] as long?,
            Subject = (string)row[5],
            Headers = ToHeaders((string)row[6]),
            Payload = (byte[])row[7],
            Attempt = (int)row[8],
        };
        return queue.Options.UnwrapCloudEvents ? CloudEvents.Unwrap(message) : message;
    }
}
