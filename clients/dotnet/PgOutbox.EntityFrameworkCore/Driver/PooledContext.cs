using System.Data.Common;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Internal;
using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

// Keeps the context of a failed attempt from returning to its pool. EF Core has only internal interfaces for its
// leases, which is one reason why the package names EF Core's major version.
#pragma warning disable EF1001
internal sealed class PooledContext(DbContext db, AsyncServiceScope scope)
{
    private readonly DbContextId lease = db.ContextId;
    private readonly DbConnection connection = db.Database.GetDbConnection();

    // This is null if the context is from a pooled factory, and so holds its lease itself.
    private readonly DisposalStop? stop =
        IsLeasedBy(scope.ServiceProvider, db) ? scope.ServiceProvider.GetRequiredService<DisposalStop>() : null;

    // Returns null unless the context comes from a pool. Call it right after the scope has created the context.
    public static PooledContext? Of(DbContext db, AsyncServiceScope scope) =>
        db.GetService<IDbContextOptions>().FindExtension<CoreOptionsExtension>()?.MaxPoolSize is null
            ? null
            : new(db, scope);

    // Disposes the scope.
    public async ValueTask RetireAsync()
    {
        if (stop is null)
        {
            // Without its lease, the context is disposed for good. The handler may have returned it already.
            if (db.ContextId == lease)
            {
                ((IDbContextPoolable)db).ClearLease();
            }
            await scope.DisposeAsync();
            return;
        }
        try
        {
            // The handler may have opened it once more. Otherwise only the return to the pool would close it.
            await connection.CloseAsync();
        }
        finally
        {
            // The context keeps its lease for good, so the seal goes on refusing the handler's branches.
            await stop.DisposeLaterServicesAsync(scope);
        }
    }

    // With AddDbContextPool(), a service of the scope holds the lease, and depends on no service of the application.
    private static bool IsLeasedBy(IServiceProvider services, DbContext db) =>
        services.GetService(typeof(IScopedDbContextLease<>).MakeGenericType(db.GetType()))
            is IScopedDbContextLease<DbContext> held && held.Context == db;
}
