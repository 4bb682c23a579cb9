using System.Diagnostics;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Storage;

[assembly: CollectionBehavior(DisableTestParallelization = true)]

namespace Recipes;

// What a test needs of its database, which test/t/dotnet/recipes.pl has prepared and named for its edition.
public abstract class Edition(string database) : IAsyncLifetime
{
    private static readonly HashSet<string> WithTables = [];

    // The aggregate type and the consumer of this test alone.
    protected string Name { get; } = $"t{Guid.NewGuid():N}";

    public async Task InitializeAsync()
    {
        if (WithTables.Add(database))
        {
            await using var db = Connect("owner");
            await db.GetService<IRelationalDatabaseCreator>().CreateTablesAsync();
        }
    }

    public Task DisposeAsync() => Task.CompletedTask;

    internal static string Setting(string name) =>
        Environment.GetEnvironmentVariable(name) ?? throw new InvalidOperationException($"{name} is not set");

    internal static string ConnectionString(string database, string role, int? port = null) =>
        $"Host=127.0.0.1;Port={port ?? (object)Setting("TEST_PORT")};Database={database};Username={role};" +
        "Timeout=240;Command Timeout=240";

    protected static async Task WaitUntil(Func<Task<bool>> condition)
    {
        var clock = Stopwatch.StartNew();
        while (!await condition())
        {
            Assert.True(clock.Elapsed < TimeSpan.FromMinutes(2), "a wait ran out");
            await Task.Delay(50);
        }
    }

    protected DbContextOptionsBuilder Configure(
        DbContextOptionsBuilder options, string role, bool retry, int? port = null)
    {
        options.UseNpgsql(ConnectionString(database, role, port)).UseSnakeCaseNamingConvention().UseOutbox();
        return retry ? options.UseNpgsql(npgsql => npgsql.EnableRetryOnFailure()) : options;
    }

    protected Shop Connect(string role = "producer", bool retry = false, int? port = null) =>
        new(Configure(new(), role, retry, port).Options);

    protected static async Task<int> Save(Shop db, bool sync) => sync ? db.SaveChanges() : await db.SaveChangesAsync();

    protected IQueryable<Order> Orders(Shop db) => db.Orders.Where(o => o.AggregateType == Name);

    protected Order AddOrder(Shop db) => db.Add(new Order { AggregateType = Name }).Entity;

    protected async Task<List<T>> Query<T>(FormattableString sql)
    {
        await using var db = Connect("postgres");
        return await db.Database.SqlQuery<T>(sql).ToListAsync();
    }

    protected Task<List<string>> EventTypes() =>
        Query<string>($"SELECT event_type FROM outbox.events WHERE aggregate_type = {Name} ORDER BY position");
}

public sealed class SavingOnExtension() : Saving("extension");

public sealed class SavingOnKit() : Saving("kit");

public sealed class ConsumingOnExtension() : Consuming("extension");

public sealed class ConsumingOnKit() : Consuming("kit");
