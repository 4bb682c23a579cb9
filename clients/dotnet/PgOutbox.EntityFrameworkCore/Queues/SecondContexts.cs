using System.Collections.Concurrent;
using System.Data.Common;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;
using Microsoft.EntityFrameworkCore.Infrastructure;

namespace PgOutbox;

// Brings the further instances of the context that a handler's scope makes into the message's transaction. Their
// changes would otherwise commit alone, or never. A context from a factory or from another scope is left alone.
internal sealed class SecondContexts(
    ContextRegistrations registrations, QueueSession session, DbTransaction transaction)
{
    private readonly ConcurrentQueue<DbContext> known = new();

    // Call this when a context is first used.
    public void Notice(DbContext other, DbContextOptions options)
    {
        if (other.GetType() != session.Db.GetType())
        {
            return;
        }
        if (registrations.Aliases.Any(alias => session.Services.GetService(alias) == other))
        {
            known.Enqueue(other);
            Join(other);
        }
        else if (registrations.HasTransients
            && options.FindExtension<CoreOptionsExtension>()?.ApplicationServiceProvider == session.Services)
        {
            // Until they save, transient contexts keep their own connections, because they may read at the same time.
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
        foreach (var other in known.Where(IsUsable))
        {
            await other.SaveChangesAsync(token);
        }
    }

    // A repository may have disposed its transient context.
    private static bool IsUsable(DbContext other)
    {
        try
        {
            _ = other.Database;
            return true;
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
    }

    private InvalidOperationException Outside() => new(
        $"A second {session.Db.GetType().Name} would write outside the message's transaction. Register the context " +
        "as scoped, and let its interfaces resolve it with GetRequiredService().");
}
