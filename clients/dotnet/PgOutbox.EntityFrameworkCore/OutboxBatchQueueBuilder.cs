using System.Text.Json;

namespace PgOutbox;

/// <summary>Collects the options of a queue with a batch handler, and the event types that the handler knows.</summary>
/// <typeparam name="TPayload">The type of the payloads, or their common base type.</typeparam>
public sealed class OutboxBatchQueueBuilder<TPayload> : OutboxQueueOptions
{
    private readonly Dictionary<string, Func<QueueMessage, TPayload>> readers = [];

    internal OutboxBatchQueueBuilder()
    {
        UnwrapCloudEvents = true;
        RefuseSqlCommit = true;
    }

    /// <summary>The most messages in a batch, from 1 to 1,000, by default 100. A batch never waits for more.</summary>
    public int BatchSize { get; set; } = 100;

    /// <summary>Whether an event of another type is dropped. By default it fails, and is finally parked.</summary>
    public bool IgnoreUnknownTypes { get; set; }

    internal bool HasEventTypes => readers.Count > 0;

    /// <summary>Names an event type that the handler gets.</summary>
    /// <typeparam name="TEvent">The type into which the event's JSON is read.</typeparam>
    /// <param name="eventType">The type that the producer has named, such as "paid".</param>
    /// <param name="json">Replaces the default of <see cref="QueueMessage.Read"/>.</param>
    /// <exception cref="InvalidOperationException">The event type is named already.</exception>
    public OutboxBatchQueueBuilder<TPayload> On<TEvent>(string eventType, JsonSerializerOptions? json = null)
        where TEvent : TPayload =>
        readers.TryAdd(eventType, message => message.Read<TEvent>(json))
            ? this
            : throw new InvalidOperationException($"The event type \"{eventType}\" is named already.");

    internal List<QueueBatchItem<TPayload>> Read(IReadOnlyList<QueueMessage> messages)
    {
        List<QueueBatchItem<TPayload>> batch = new(messages.Count);
        foreach (var message in messages)
        {
            if (readers.TryGetValue(message.Type, out var read))
            {
                batch.Add(new(read(message), message));
            }
            else if (!IgnoreUnknownTypes)
            {
                throw new InvalidOperationException(
                    $"The event type \"{message.Type}\" is unknown. Name it with On(), or set IgnoreUnknownTypes.");
            }
        }
        return batch;
    }
}
