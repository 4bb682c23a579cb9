using System.Collections.Concurrent;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;

namespace PgOutbox;

// Refuses the writes of the further instances of the context that a handler's scope makes. Their changes would commit
// alone, or never. They may read, and the contexts of a factory or of another scope are left alone.
internal sealed class SecondContexts(QueueDefinition queue, QueueConnection connection)
{
    private readonly ConcurrentQueue<DbContext> known = new();
    private volatile bool hasRefused;

    public void WatchAliases()
    {
        foreach (var alias in queue.Registrations.Aliases)
        {
            if (connection.Services.GetService(alias) is DbContext other && other != connection.Db)
            {
                Watch(other);
            }
        }
    }

    // Call this when a context is first used.
    public void Notice(DbContext other, DbContextOptions options)
    {
        if (other.GetType() == connection.Db.GetType()
            && queue.Registrations.IsTransientOf(connection.Services, options))
        {
            Watch(other);
        }
    }

    public void BeforeCommand(CommandEventData command)
    {
        if (command.ExecuteMethod == DbCommandMethod.ExecuteNonQuery && known.Contains(command.Context))
        {
            RefuseWriteOutside(command.Context!);
        }
    }

    // Call this when the handler has returned. It may have caught a refusal.
    public void RefuseLostChanges()
    {
        if (hasRefused || known.Any(HasChanges))
        {
            throw Outside();
        }
    }

    // A repository may have disposed its transient context.
    private static bool HasChanges(DbContext other)
    {
        try
        {
            return other.ChangeTracker.HasChanges();
        }
        catch (ObjectDisposedException)
        {
            return false;
        }
    }

    private void Watch(DbContext other)
    {
        known.Enqueue(other);
        other.SavingChanges += (_, _) =>
        {
            if (HasChanges(other))
            {
                RefuseWriteOutside(other);
            }
        };
    }

    // The application may have given the context the message's connection.
    private void RefuseWriteOutside(DbContext other)
    {
        if (other.Database.GetDbConnection() != connection.DbConnection)
        {
            hasRefused = true;
            throw Outside();
        }
    }

    private InvalidOperationException Outside() => new(
        $"A second {queue.ContextType.Name} has changes outside the message's transaction. Register the context " +
        "as scoped, and let each of its interfaces resolve it, as in " +
        $"AddScoped<IDb>(services => services.GetRequiredService<{queue.ContextType.Name}>()).");
}
