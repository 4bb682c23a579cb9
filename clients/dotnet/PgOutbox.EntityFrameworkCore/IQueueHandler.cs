using Microsoft.EntityFrameworkCore;

namespace PgOutbox;

/// <summary>Handles the messages of a queue. Each attempt has a new scope, with its own handler and context.</summary>
/// <typeparam name="TContext">The context whose database has the queue.</typeparam>
public interface IQueueHandler<in TContext> where TContext : DbContext
{
    /// <summary>Does the work for one message, and must throw if that fails. The caller saves and commits.</summary>
    /// <param name="db">The scope's context. It is in the transaction that removes the message from the queue.</param>
    /// <param name="message">The event.</param>
    /// <param name="cancellationToken">Is cancelled when the transaction has ended without a commit.</param>
    Task HandleAsync(TContext db, QueueMessage message, CancellationToken cancellationToken);
}

/// <summary>Handles one type of event. Each attempt has a new scope, with its own handler and context.</summary>
/// <typeparam name="TContext">The context whose database has the queue.</typeparam>
/// <typeparam name="TPayload">The type into which the event's JSON is read.</typeparam>
public interface IQueueHandler<in TContext, in TPayload> where TContext : DbContext
{
    /// <summary>Does the work for one message, and must throw if that fails. The caller saves and commits.</summary>
    /// <param name="db">The scope's context. It is in the transaction that removes the message from the queue.</param>
    /// <param name="payload">The event's payload.</param>
    /// <param name="message">The event.</param>
    /// <param name="cancellationToken">Is cancelled when the transaction has ended without a commit.</param>
    Task HandleAsync(TContext db, TPayload payload, QueueMessage message, CancellationToken cancellationToken);
}
