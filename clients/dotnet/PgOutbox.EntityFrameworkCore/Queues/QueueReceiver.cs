using System.Text;
using System.Text.Json;
using Npgsql;

namespace PgOutbox;

// Receives the messages of a queue, and gives them back.
internal sealed class QueueReceiver(QueueDefinition queue, LoopConnection connection, QueueLog log, bool isTest = false)
{
    // A received message must be taken within this time. After a crash, it waits as long.
    public static readonly TimeSpan Lease = TimeSpan.FromSeconds(10);

    private const int LargestBatch = 1000;

    private const string ReceiveSql = """
        SELECT event_id, coalesce(event_type, ''), coalesce(aggregate_type, ''), coalesce(aggregate_id, ''),
               aggregate_version, coalesce(subject, ''), coalesce(headers::text, '{}'), coalesce(data, ''), attempt
        FROM outbox.receive(@p1, @p2, @p3)
        """;

    // Without this, a copy of a template database gives out no messages until it is armed.
    private const string TestingSql = "SET LOCAL outbox.queue_testing = on";

    private const string GiveBackSql = "SELECT outbox.give_back(@p1, @p2, @p3, @p4, @p5)";
    private const string ParkSql = "SELECT outbox.park_message(@p1, @p2)";
    private const string CanParkSql = "SELECT to_regprocedure('outbox.park_message(text, uuid)') IS NOT NULL";

    private static readonly JsonDocumentOptions AnyDepth = new() { MaxDepth = int.MaxValue };

    public async Task<List<QueueMessage>> ReceiveAsync(int wanted, CancellationToken token)
    {
        try
        {
            var sql = isTest ? $"{TestingSql}; {ReceiveSql}" : ReceiveSql;
            var rows = await connection.QueryAsync(sql, [queue.Name, Math.Min(wanted, LargestBatch), Lease], token);
            return rows.ConvertAll(ToMessage);
        }
        catch (PostgresException error) when (Remedy(error) is { } remedy)
        {
            throw new InvalidOperationException(remedy, error);
        }
    }

    // The attempt does not count.
    public Task GiveBackUntriedAsync(QueueMessage message, TimeSpan? retryAfter = null) =>
        connection.QueryAsync(GiveBackSql, [queue.Name, message.Id, message.Attempt, null, retryAfter]);

    // Records the failure, and does what it asks for.
    public async Task GiveBackAsync(QueueMessage message, Failure failure)
    {
        var parks = failure.Parks && await connection.QueryAsync(CanParkSql, []) is [[true]];
        try
        {
            await RecordAsync(failure.Text);
        }
        catch (PostgresException error) when (error.SqlState == PostgresErrorCodes.UntranslatableCharacter)
        {
            await RecordAsync(Encoding.ASCII.GetString(Encoding.ASCII.GetBytes(failure.Text)));
        }
        if (failure.Parks && !parks)
        {
            log.CannotPark(message);
        }

        Task RecordAsync(string text) => connection.QueryAsync(
            parks ? $"{GiveBackSql}; {ParkSql}" : GiveBackSql,
            [queue.Name, message.Id, message.Attempt, text, failure.RetryAfter]);
    }

    // A value that is no string keeps its JSON, so that no header can stop the queue.
    private static Dictionary<string, string> ToHeaders(string json)
    {
        using var document = JsonDocument.Parse(json, AnyDepth);
        return document.RootElement.ValueKind == JsonValueKind.Object
            ? document.RootElement.EnumerateObject().ToDictionary(header => header.Name, header => $"{header.Value}")
            : [];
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
