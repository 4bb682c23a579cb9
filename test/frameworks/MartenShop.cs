using Marten;
using Marten.Services;
using Npgsql;

namespace Shop;

// Marten's event store, with a stream for each order.
internal static class MartenShop
{
    public static async Task Run(bool isAdopted)
    {
        await using var store = DocumentStore.For(options =>
        {
            options.Connection(Workload.Database);
            options.Events.AddEventType<OrderChanged>();
        });
        await store.Storage.ApplyAllConfiguredChangesToDatabaseAsync();
        await Workload.Write((order, commits) => Change(store, order, commits));
        await store.Storage.Database.AssertDatabaseMatchesConfigurationAsync();
    }

    private static async Task Change(DocumentStore store, int order, bool commits)
    {
        await using var connection = new NpgsqlConnection(Workload.Database);
        await connection.OpenAsync();
        await using var transaction = await connection.BeginTransactionAsync();
        await using var count = new NpgsqlCommand(
            $"UPDATE counters SET number = number + 3 WHERE id = {order} RETURNING number", connection);
        var last = (int)(await count.ExecuteScalarAsync())!;

        // Marten stores jsonb, which cannot hold the usual note.
        await using var session = store.LightweightSession(SessionOptions.ForTransaction(transaction));
        var events = Enumerable.Range(last - 2, 3).Select(n => new OrderChanged(order, n, "Müller"));
        session.Events.Append(new Guid($"{order:D32}"), events);
        await session.SaveChangesAsync();
        await (commits ? transaction.CommitAsync() : transaction.RollbackAsync());
    }
}
