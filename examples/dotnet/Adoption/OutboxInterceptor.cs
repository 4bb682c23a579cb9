// An application's own outbox table, written so that outbox.adopt() keeps the order of its events without deadlocks.
// Make the same changes in your entity, context and interceptor. See docs/migrating.md, "EF Core".

using System.Text.Json;
using System.Transactions;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;

namespace Shop;

public interface IHasEvents
{
    int Id { get; }
    List<object> Events { get; }
}

[Index(nameof(MessageId), IsUnique = true)]
public sealed class OutboxMessage
{
    // With a key that the database generates, EF Core inserts messages in the order in which they were added.
    public long Id { get; set; }
    public Guid MessageId { get; set; } = Guid.NewGuid();
    public required string Type { get; set; }
    public required string Content { get; set; }
    public DateTime OccurredOnUtc { get; set; } = DateTime.UtcNow;
    public DateTime? ProcessedOnUtc { get; set; }
}

// Puts a save, and the interceptor's second one, into one transaction.
// After a failure, discard the context, and roll back any transaction of your own: it may have rows without messages.
public abstract class ContextWithOutbox(DbContextOptions options) : DbContext(options)
{
    public DbSet<OutboxMessage> OutboxMessages => Set<OutboxMessage>();

    private bool HasTransaction => Database.CurrentTransaction is not null || Transaction.Current is not null;

    public override int SaveChanges(bool acceptAllChangesOnSuccess)
    {
        // The second save would write the rows again.
        ArgumentOutOfRangeException.ThrowIfEqual(acceptAllChangesOnSuccess, false);
        using var transaction = HasTransaction ? null : Database.BeginTransaction();
        var rows = base.SaveChanges(acceptAllChangesOnSuccess);
        transaction?.Commit();
        return rows;
    }

    public override async Task<int> SaveChangesAsync(
        bool acceptAllChangesOnSuccess, CancellationToken cancellationToken = default)
    {
        ArgumentOutOfRangeException.ThrowIfEqual(acceptAllChangesOnSuccess, false);
        await using var transaction = HasTransaction ? null : await Database.BeginTransactionAsync(cancellationToken);
        var rows = await base.SaveChangesAsync(acceptAllChangesOnSuccess, cancellationToken);
        if (transaction is not null)
        {
            await transaction.CommitAsync(cancellationToken);
        }
        return rows;
    }

    protected override void OnConfiguring(DbContextOptionsBuilder optionsBuilder) =>
        optionsBuilder.AddInterceptors(new OutboxInterceptor());
}

// Adds the messages after the rows are saved. Each context needs its own instance.
public sealed class OutboxInterceptor : SaveChangesInterceptor
{
    private List<IHasEvents> entities = [];

    // After the save, the context no longer tracks the deleted entities.
    public override InterceptionResult<int> SavingChanges(DbContextEventData eventData, InterceptionResult<int> result)
    {
        entities = [.. eventData.Context!.ChangeTracker.Entries<IHasEvents>().Select(entry => entry.Entity)];
        return result;
    }

    public override ValueTask<InterceptionResult<int>> SavingChangesAsync(
        DbContextEventData eventData, InterceptionResult<int> result, CancellationToken cancellationToken = default) =>
        new(SavingChanges(eventData, result));

    public override int SavedChanges(SaveChangesCompletedEventData eventData, int result) =>
        AddMessages(eventData.Context!) ? result + eventData.Context!.SaveChanges() : result;

    public override async ValueTask<int> SavedChangesAsync(
        SaveChangesCompletedEventData eventData, int result, CancellationToken cancellationToken = default) =>
        AddMessages(eventData.Context!)
            ? result + await eventData.Context!.SaveChangesAsync(cancellationToken)
            : result;

    // Returns whether there were any. They are sorted, so that all writers lock aggregates in the same order.
    private bool AddMessages(DbContext db)
    {
        var messages = entities
            .OrderBy(entity => entity.Id)
            .SelectMany(entity => entity.Events)
            .Select(e => new OutboxMessage { Type = e.GetType().Name, Content = JsonSerializer.Serialize(e) })
            .ToList();
        entities.ForEach(entity => entity.Events.Clear());
        db.AddRange(messages);
        return messages.Count > 0;
    }
}
