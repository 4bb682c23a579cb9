using Microsoft.EntityFrameworkCore.Storage;
using Microsoft.Extensions.DependencyInjection;
using Npgsql;
using PgOutbox;

namespace Recipes.Queues;

// What becomes of the further contexts that a handler uses.
public sealed class SecondContexts() : QueueTest("extension")
{
    public static TheoryData<string, string> Writes => new()
    {
        { "interface", "leaves unsaved" },
        { "interface", "saves" },
        { "interface", "sends SQL and catches" },
        { "transient", "leaves unsaved" },
        { "transient", "saves" },
    };

    [Theory]
    [MemberData(nameof(Writes))]
    public async Task AWriteFailsTheAttemptUntilTheRemedyIsFollowed(string registration, string way)
    {
        await Put("a/1");
        await using var services = Register(registration, WriteAsync);

        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => services.HandleDueMessagesAsync(Name));

        Assert.Contains("AddScoped<IDb>(services => services.GetRequiredService<Depot>())", error.Message);
        Assert.Empty(await Effects());

        await using var mended = Register("remedy", WriteAsync);
        await WaitUntil(async () => await mended.HandleDueMessagesAsync(Name) == 1);

        Assert.Equal(["once"], await Effects());

        async Task WriteAsync(IServiceProvider scope, QueueMessage message)
        {
            var second = Second(scope);
            if (way == "sends SQL and catches")
            {
                await Xunit.Record.ExceptionAsync(
                    () => second.Database.ExecuteSqlAsync($"INSERT INTO parcels (test, text) VALUES ({Name}, 'once')"));
                return;
            }
            Add(second, "once");
            _ = way == "saves" ? await second.SaveChangesAsync() : 0;
        }
    }

    [Fact]
    public async Task ASecondContextThatOnlyReadsRunsBesideTheHandlers()
    {
        await Put("a/1");
        await using var services = Register("interface", async (scope, _) =>
        {
            await using var rows = Second(scope).Database
                .SqlQuery<string>($"SELECT pg_sleep(0)::text || 'read'").AsAsyncEnumerable().GetAsyncEnumerator();
            await rows.MoveNextAsync();
            var db = scope.GetRequiredService<Depot>();
            Add(db, rows.Current);
            await db.SaveChangesAsync();
            await Second(scope).SaveChangesAsync();
        });

        await services.HandleDueMessagesAsync(Name);

        Assert.Equal(["read"], await Effects());
    }

    [Fact]
    public async Task AContextThatTheApplicationJoinsToTheTransactionMaySave()
    {
        await Put("a/1");
        await using var services = Register("interface", async (scope, _) =>
        {
            var database = scope.GetRequiredService<Depot>().Database;
            Second(scope).Database.SetDbConnection(database.GetDbConnection());
            await Second(scope).Database.UseTransactionAsync(database.CurrentTransaction!.GetDbTransaction());
            Add(Second(scope), "joined");
            await Second(scope).SaveChangesAsync();
        });

        await services.HandleDueMessagesAsync(Name);

        Assert.Equal(["joined"], await Effects());
    }

    [Fact]
    public async Task AContextOfAnotherTypeMayWrite()
    {
        await Put("a/1");
        await using var services = Register("two types", async (scope, _) =>
        {
            await scope.GetRequiredService<DbContext>().Database
                .ExecuteSqlAsync($"INSERT INTO parcels (test, text) VALUES ({Name}, 'archived')");
            throw new FormatException();
        });

        await Assert.ThrowsAsync<FormatException>(() => services.HandleDueMessagesAsync(Name));

        Assert.Equal(["archived"], await Effects());
    }

    [Theory]
    [InlineData("transient")]
    [InlineData("pool")]
    public async Task AContextOfAnotherScopeCommitsAlone(string registration)
    {
        await Put("a/1");
        await using var services = Register(registration, async (scope, _) =>
        {
            await using var other = scope.CreateAsyncScope();
            var audit = other.ServiceProvider.GetRequiredService<Depot>();
            Add(audit, "audit");
            await audit.SaveChangesAsync();
            throw new FormatException();
        });

        await Assert.ThrowsAsync<FormatException>(() => services.HandleDueMessagesAsync(Name));

        Assert.Equal(["audit"], await Effects());
    }

    [Fact]
    public async Task AnInterfaceThatNoHandlerUsesDoesNoHarm()
    {
        await Put("a/1");

        await HandleDue(Record, services => services.AddScoped<IDepot, Depot>());

        Assert.Equal(["a/1"], await Effects());
        Assert.Empty(Complaints);
    }

    [Fact]
    public async Task AnotherContextOfTheSameInterfaceIsNotCreated()
    {
        await Put("a/1");

        await HandleDue(Record, services => services
            .AddScoped<IDepot, Depot>()
            .AddScoped<IDepot>(_ => throw new InvalidOperationException("There is no HttpContext.")));

        Assert.Equal(["a/1"], await Effects());
        Assert.Empty(Complaints);
    }

    [Fact]
    public async Task AFactorysContextCommitsAloneAlsoAfterAnSqlError()
    {
        await Put("a/1");
        await using var services = Register("factory", async (scope, _) =>
        {
            await Assert.ThrowsAsync<PostgresException>(
                () => scope.GetRequiredService<Depot>().Database.ExecuteSqlRawAsync("SELECT 1 / 0"));
            await using var audit = scope.GetRequiredService<IDbContextFactory<Depot>>().CreateDbContext();
            Add(audit, "audit");
            Add(audit, "log");
            await audit.SaveChangesAsync();
            throw new FormatException();
        });

        await Assert.ThrowsAsync<FormatException>(() => services.HandleDueMessagesAsync(Name));

        Assert.Equal(["audit", "log"], (await Effects()).Order());
    }

    private static Depot Second(IServiceProvider scope) => (Depot)scope.GetRequiredService<IDepot>();

    // The context comes after the queue, as it may in an application.
    private ServiceProvider Register(string registration, Func<IServiceProvider, QueueMessage, Task> work)
    {
        var services = new ServiceCollection().AddSingleton(work).AddOutboxQueue<Depot, ScopeHandler>(Name);
        _ = registration switch
        {
            "interface" => services.AddDbContext<Depot>(options => Configure(options)).AddScoped<IDepot, Depot>(),
            "factory" => services.AddDbContextFactory<Depot>(options => Configure(options)).AddScoped<IDepot, Depot>(),
            "pool" => services.AddDbContextPool<Depot>(options => Configure(options)).AddTransient<IDepot, Depot>(),
            "transient" => services
                .AddDbContext<Depot>(options => Configure(options), ServiceLifetime.Transient)
                .AddScoped<IDepot>(scope => scope.GetRequiredService<Depot>()),
            "two types" => services
                .AddDbContext<Depot>(options => Configure(options))
                .AddDbContext<Archive>(options => Configure(options))
                .AddScoped<DbContext, Depot>()
                .AddScoped<DbContext, Archive>(),
            _ => services
                .AddDbContext<Depot>(options => Configure(options))
                .AddScoped<IDepot>(scope => scope.GetRequiredService<Depot>()),
        };
        return services.BuildServiceProvider(validateScopes: true);
    }

    private sealed class ScopeHandler(IServiceProvider scope, Func<IServiceProvider, QueueMessage, Task> work)
        : IQueueHandler<Depot>
    {
        public Task HandleAsync(Depot db, QueueMessage message, CancellationToken cancellationToken) =>
            work(scope, message);
    }

    private sealed class Archive(DbContextOptions<Archive> options) : DbContext(options);
}
