using Microsoft.EntityFrameworkCore;

namespace PgOutbox;

/// <summary>What middleware gets for one call of a handler.</summary>
public sealed class QueueMiddlewareContext
{
    /// <summary>The queue's name.</summary>
    public required string Queue { get; init; }

    /// <summary>The messages that the handler gets. Only a batch has more than one.</summary>
    public required IReadOnlyList<QueueMessage> Messages { get; init; }

    /// <summary>The message that the handler gets.</summary>
    /// <exception cref="InvalidOperationException">The queue has a batch handler.</exception>
    public QueueMessage Message => IsBatch
        ? throw new InvalidOperationException($"The queue \"{Queue}\" has a batch handler, so read Messages.")
        : Messages[0];

    /// <summary>The handler's context. It is in the transaction that removes the messages from the queue.</summary>
    public required DbContext Db { get; init; }

    /// <summary>The handler's scope. The handler is resolved from it after all middleware has begun.</summary>
    public required IServiceProvider Services { get; init; }

    /// <summary>Is cancelled when the transaction has ended without a commit.</summary>
    public CancellationToken CancellationToken { get; init; }

    internal bool IsBatch { get; init; }
}
