using System.ComponentModel.DataAnnotations.Schema;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Storage;

namespace Shop;

// EF Core with the application's own table, its interceptor and its background job.
internal sealed class EfCoreShop()
    : ContextWithOutbox(new DbContextOptionsBuilder().UseNpgsql(Workload.Database).Options)
{
    // Within one save, EF Core writes a table of this name after OutboxMessages.
    public DbSet<Purchase> Purchases => Set<Purchase>();

    public static async Task Run(bool isAdopted)
    {
        await using var db = new EfCoreShop();
        if (!isAdopted)
        {
            await db.GetService<IRelationalDatabaseCreator>().CreateTablesAsync();
            db.AddRange(new Purchase(), new Purchase(), new Purchase());
            await db.SaveChangesAsync();
            await Workload.Write(Change);
            return;
        }
        await Workload.Write(Change);
        await RaceWithExecuteUpdate();
        await FailAtTheMessage();

        db.Remove(db.Purchases.Find(3)!).Entity.Events.Add(new SaleStarted());
        db.SaveChanges();
        await db.OutboxMessages.Where(m => m.ProcessedOnUtc == null).ForEachAsync(m => Workload.Deliver(m.Content));
    }

    private static async Task Change(int order, bool commits)
    {
        await using var db = new EfCoreShop();
        await using var transaction = await db.Database.BeginTransactionAsync();
        await db.Save(order, await Workload.Change(db, order));
        await (commits ? transaction.CommitAsync() : transaction.RollbackAsync());
    }

    // The second writer must not hold the aggregate while it waits for the row.
    private static async Task RaceWithExecuteUpdate()
    {
        await using EfCoreShop first = new(), second = new();
        await using var transaction = await first.Database.BeginTransactionAsync();
        await first.Purchases.Where(p => p.Id == 3).ExecuteUpdateAsync(set => set.SetProperty(p => p.Saves, 10));
        var waiting = second.Save(3, new OrderChanged(3, 2));
        await Workload.WaitUntil("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'transactionid')");
        await first.Save(3, new OrderChanged(3, 1));
        await transaction.CommitAsync();
        await waiting;
    }

    // An event that is too large must take the row's change with it.
    private static async Task FailAtTheMessage()
    {
        await using var db = new EfCoreShop();
        var saves = await db.Purchases.SumAsync(p => p.Saves);
        try
        {
            await db.Save(3, new OrderChanged(3, 3, new string('x', 2_000_000)));
        }
        catch (DbUpdateException)
        {
            // The next query judges what is left.
        }
        if (await db.Purchases.SumAsync(p => p.Saves) != saves)
        {
            throw new InvalidOperationException("A row was saved without its event.");
        }
    }

    private async Task Save(int order, params object[] events)
    {
        var purchase = await Purchases.SingleAsync(p => p.Id == order);
        purchase.Saves++;
        purchase.Events.AddRange(events);
        await SaveChangesAsync();
    }
}

internal sealed class Purchase : IHasEvents
{
    public int Id { get; set; }
    public int Saves { get; set; }

    [NotMapped]
    public List<object> Events { get; } = [];
}
