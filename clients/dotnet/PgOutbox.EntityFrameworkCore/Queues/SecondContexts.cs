using System.Collections.Concurrent;
using System.Data.Common;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;

namespace PgOutbox;

// Brings the further instances of the context that a handler's scope makes into the message's transaction. Their
// changes would otherwise commit alone, or never. The contexts of a factory are left alone.
internal sealed class SecondContexts(
    ContextRegistrations registrations, QueueSession session, DbTransaction transaction, Seal seal)
{
    private readonly ConcurrentQueue<DbContext> known = new();

    public void JoinAliases()
    {
        foreach (var alias in registrations.Aliases)
        {
            if (session.Services.GetService(alias) is DbContext other && other != session.Db)
            {
                known.Enqueue(other);
                Join(other);
            }
        }
    }

    // Call this when a context is first used. A transient one keeps its own connection until it saves, because
    // several may read at the same time.
    public void Notice(DbContext other, DbContextOptions options)
    {
        if (other.GetType() == session.Db.GetType() && registrations.IsTransientOf(session.Services, options))
        {
            known.Enqueue(other);
            other.SavingChanges += (_, _) => Join(other);
        }
    }

    public void RefuseWriteOutside(CommandEventData command)
    {
        if (command.ExecuteMethod == DbCommandMethod.ExecuteNonQuery
            && command.Connection != session.Connection
            && known.Contains(command.Context))
        {
            throw Outside();
        }
    }

    public async Task SaveAsync(CancellationToken token)
    {
        foreach (var other in known.Where(TracksEntities))
        {
            await other.SaveChangesAsync(token);
        }
    }

    // A repository may have disposed its transient context.
    private static bool TracksEntities(DbContext other)
    {
        try
        {
            return other.ChangeTracker.Entries().Any();
        }
        catch (ObjectDisposedException)
        {
            return false;
        }
    }

    private void Join(DbContext other)
    {
        if (other.Database.GetDbConnection() == session.Connection)
        {
            return;
        }
        if (other.Database.CurrentTransaction is not null)
        {
            throw Outside();
        }
        other.Database.SetDbConnection(session.Connection);
        other.Database.UseTransaction(transaction);
        HandlerTransaction.ReplaceCurrent(other, seal);
    }

    private InvalidOperationException Outside() => new(
        $"A second {session.Db.GetType().Name} would write outside the message's transaction. Register the context " +
        "as scoped, and let its interfaces resolve it with GetRequiredService().");
}
