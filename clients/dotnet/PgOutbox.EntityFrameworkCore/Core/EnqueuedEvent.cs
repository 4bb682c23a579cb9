using System.Text.Json;
using PgOutbox;

namespace Outbox;

/// <summary>An event that a test has listed with ListEnqueuedEventsAsync().</summary>
public sealed record EnqueuedEvent
{
    /// <summary>The event's id.</summary>
    public required Guid Id { get; init; }

    /// <summary>What has happened, such as "paid".</summary>
    public required string Type { get; init; }

    /// <summary>The aggregate's type, such as "order".</summary>
    public required string AggregateType { get; init; }

    /// <summary>The aggregate's key, as text.</summary>
    public required string AggregateId { get; init; }

    /// <summary>The event's own headers.</summary>
    public required IReadOnlyDictionary<string, string> Headers { get; init; }

    /// <summary>The event's body. Text is in UTF-8.</summary>
    public required ReadOnlyMemory<byte> Payload { get; init; }

    /// <summary>The time until which the event is held back, if it has one.</summary>
    public DateTimeOffset? NotBefore { get; init; }

    /// <summary>Deserializes a JSON payload, as <see cref="QueueMessage.Read"/> does.</summary>
    /// <param name="options">Replaces the default, which is <see cref="Producer.Json"/>.</param>
    /// <exception cref="JsonException">The payload is null, or does not fit the type.</exception>
    public T Read<T>(JsonSerializerOptions? options = null) => Payloads.Read<T>(Payload.Span, options ?? Producer.Json);
}
