namespace PgOutbox;

// What On() has registered. An entry for the message's aggregate type wins over one for any aggregate type.
internal sealed class Routes<T> where T : class
{
    private readonly Dictionary<(string? AggregateType, string EventType), T> targets = [];

    public bool IsEmpty => targets.Count == 0;

    // Returns false if an equally exact entry exists. A null aggregate type stands for any.
    public bool TryAdd(string? aggregateType, string eventType, T target)
    {
        ArgumentNullException.ThrowIfNull(eventType);
        return targets.TryAdd((aggregateType, eventType), target);
    }

    public T? Find(QueueMessage message) =>
        targets.GetValueOrDefault((message.AggregateType, message.Type))
        ?? targets.GetValueOrDefault((null, message.Type));
}

internal static class Routes
{
    // Returns the subject of a sentence about a route.
    public static string Describe(string? aggregateType, string eventType) => string.IsNullOrEmpty(aggregateType)
        ? $"The event type \"{eventType}\""
        : $"The event type \"{eventType}\" of the aggregate type \"{aggregateType}\"";
}
