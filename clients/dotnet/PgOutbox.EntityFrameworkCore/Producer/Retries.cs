using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Storage;

namespace PgOutbox;

// An execution strategy does not retry within another one, and only a subclass may hide that other one.
internal abstract class Retries(DbContext db) : ExecutionStrategy(db, 0, TimeSpan.Zero)
{
    // Whether the running strategy repeats its operation after a transient error.
    public static bool AreOn => Current is { RetriesOnFailure: true };

    // Runs a step of that operation with retries of its own. With async: false, the step's task must be complete.
    public static async Task<T> RunWithOwn<T>(
        DatabaseFacade database, Func<CancellationToken, Task<T>> step, bool async, CancellationToken token)
    {
        var outer = Current;
        Current = null;
        try
        {
            var strategy = database.CreateExecutionStrategy();
            return async
                ? await strategy.ExecuteAsync(step, token)
                : strategy.Execute(() => step(token).GetAwaiter().GetResult());
        }
        finally
        {
            Current = outer;
        }
    }
}
