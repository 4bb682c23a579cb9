namespace Outbox;

/// <summary>The options of one event. They are those of outbox.enqueue().</summary>
public sealed record OutboxEventOptions
{
    /// <summary>The event's id, by default a new one. In a handler, pass the result of DeriveId().</summary>
    /// <exception cref="ArgumentException">The id is <see cref="Guid.Empty"/>.</exception>
    public Guid? Id
    {
        get;
        init => field = value != Guid.Empty
            ? value
            : throw new ArgumentException("An event's id must not be Guid.Empty. Is it generated yet?", nameof(Id));
    }

    /// <summary>
    /// Whether the event is left out if one with its <see cref="Id"/> exists. The save's other changes and events are
    /// still written. By default the save fails.
    /// </summary>
    public bool IgnoreDuplicate { get; init; }

    /// <summary>The message's headers. The current trace is added as "traceparent".</summary>
    public IDictionary<string, string>? Headers { get; init; }

    /// <summary>Replaces the default subject in NATS.</summary>
    public string? Subject { get; init; }

    /// <summary>When the event has happened, by default at its save.</summary>
    public DateTimeOffset? OccurredAt { get; init; }

    /// <summary>Holds the event back until this time. The later events of its aggregate wait behind it.</summary>
    public DateTimeOffset? NotBefore { get; init; }

    /// <summary>From -100 to 100. A higher one lets the event go before those of other aggregates.</summary>
    public int Priority { get; init; }

    /// <summary>The payload's media type, by default "application/json". The payload is JSON in any case.</summary>
    public string? ContentType { get; init; }

    /// <summary>The absolute URI of the payload's schema, such as "urn:shop:order:2".</summary>
    public string? DataSchema { get; init; }

    /// <summary>Your own version number of the aggregate.</summary>
    public long? AggregateVersion { get; init; }
}
