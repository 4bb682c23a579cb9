namespace PgOutbox;

/// <summary>Says how the messages of a queue are handled.</summary>
public class OutboxQueueOptions
{
    internal OutboxQueueOptions()
    {
    }

    /// <summary>
    /// The most handlers that run at once, by default 8. Each takes a connection of the context's pool, and the queue
    /// keeps one more.
    /// </summary>
    public int Concurrency { get; set; } = 8;

    /// <summary>
    /// After this time, a handler's transaction is ended on the server, and its attempt has failed. By default, a
    /// handler may run for ever.
    /// </summary>
    public TimeSpan? Timeout { get; set; }

    /// <summary>
    /// Whether a structured CloudEvent arrives like a binary one, with its data as the payload and its attributes as
    /// "ce-" headers. The default is true for typed handlers, and otherwise false.
    /// </summary>
    public bool UnwrapCloudEvents { get; set; }

    /// <summary>
    /// Whether the server refuses a handler's commit that bypasses EF Core, such as the SQL text COMMIT. Then CREATE
    /// INDEX CONCURRENTLY waits for running handlers. The default is true for typed handlers, and otherwise false.
    /// </summary>
    public bool RefuseSqlCommit { get; set; }
}
