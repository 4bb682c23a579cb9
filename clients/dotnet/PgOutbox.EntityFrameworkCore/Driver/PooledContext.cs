using System.Data.Common;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

// Keeps the context of a failed attempt from returning to the pool of AddDbContextPool().
internal sealed class PooledContext(DbContext db, AsyncServiceScope scope)
{
    private readonly DbConnection connection = db.Database.GetDbConnection();
    private readonly DisposalStop stop = scope.ServiceProvider.GetRequiredService<DisposalStop>();

    // Returns null unless the context comes from that pool. Call it right after the scope has created the context.
    // A pooled factory's context is left alone: the services that it was made from are older, and must be disposed.
    public static PooledContext? Of(DbContext db, AsyncServiceScope scope) =>
        IsPooled(db) && !HasFactory(db, scope.ServiceProvider) ? new(db, scope) : null;

    // Disposes the services that the scope has created after the context.
    public async ValueTask RetireAsync()
    {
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

    private static bool IsPooled(DbContext db) =>
        db.GetService<IDbContextOptions>().FindExtension<CoreOptionsExtension>()?.MaxPoolSize is not null;

    // It only asks, because creating the application's factory may need what a handler's scope lacks.
    private static bool HasFactory(DbContext db, IServiceProvider services) =>
        services.GetService<IServiceProviderIsService>()
            ?.IsService(typeof(IDbContextFactory<>).MakeGenericType(db.GetType())) ?? true;
}
