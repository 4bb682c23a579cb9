using Microsoft.EntityFrameworkCore;

namespace PgOutbox;

/// <summary>Handles many messages in one transaction. Each call has a new scope, handler and context.</summary>
/// <typeparam name="TContext">The context whose database has the queue.</typeparam>
/// <typeparam name="TPayload">The type of the payloads, or their common base type.</typeparam>
public interface IQueueBatchHandler<in TContext, TPayload> where TContext : DbContext
{
    /// <summary>
    /// Does the work for all messages, and must throw if that fails. The caller saves and commits. After a failure, it
    /// passes halves of the batch, until the message that fails is alone.
    /// </summary>
    /// <param name="db">The scope's context. It is in the transaction that removes the messages from the queue.</param>
    /// <param name="batch">At least one message. Those of each aggregate are in order.</param>
    /// <param name="cancellationToken">Is cancelled when the transaction has ended without a commit.</param>
    Task HandleAsync(TContext db, IReadOnlyList<QueueBatchItem<TPayload>> batch, CancellationToken cancellationToken);
}

/// <summary>One message of a batch.</summary>
/// <typeparam name="TPayload">The type of the batch's payloads, or their common base type.</typeparam>
/// <param name="Payload">The event's payload, in the type that was named for its event type.</param>
/// <param name="Message">The event.</param>
public sealed record QueueBatchItem<TPayload>(TPayload Payload, QueueMessage Message);
