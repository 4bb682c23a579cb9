using System.Diagnostics.CodeAnalysis;

namespace PgOutbox;

/// <summary>Runs around each handler of a queue, in the handler's scope and transaction.</summary>
public interface IQueueMiddleware
{
    /// <summary>
    /// Must await <paramref name="next"/> exactly once, and let its exception pass or throw another. Otherwise the
    /// attempt fails.
    /// </summary>
    /// <param name="context">The messages, and the handler's scope.</param>
    /// <param name="next">Runs the later middleware and the handler, and saves the handler's changes.</param>
    [SuppressMessage("Naming", "CA1716", Justification = "ASP.NET Core calls it next.")]
    Task InvokeAsync(QueueMiddlewareContext context, Func<Task> next);
}
