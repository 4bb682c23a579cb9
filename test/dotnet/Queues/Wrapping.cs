using Microsoft.EntityFrameworkCore.Diagnostics;
using Microsoft.Extensions.DependencyInjection;
using PgOutbox;

namespace Recipes.Queues;

// What the libraries' suite cannot see of middleware: its scope, the save, and the further ways to misuse next().
public sealed class Wrapping() : QueueTest("extension")
{
    private static readonly AsyncLocal<string?> Ambient = new();

    [Fact]
    public async Task MiddlewareChoosesTheTenantBeforeTheHandlerIsCreated()
    {
        await Sql($$"""
            SELECT outbox.put_message('{{Name}}', 'order', 'a', 'paid', '{}', headers => '{"tenant": "acme"}')
            """);
        await using var services = new ServiceCollection()
            .AddSingleton(this)
            .AddScoped<Tenant>()
            .AddDbContext<Depot>(options => Configure(options))
            .AddOutboxQueue<Depot, TenantHandler>(Name, queue =>
            {
                queue.Use(async (context, next) =>
                {
                    context.Services.GetRequiredService<Tenant>().Id = context.Message.Headers["tenant"];
                    await next();
                });
                queue.Use<AuditMiddleware>();
            })
            .BuildServiceProvider(validateScopes: true);

        await services.HandleDueMessagesAsync(Name);

        Assert.Equal(["handled for acme", "audited for acme"], await Effects());
    }

    [Fact]
    public async Task EachSaveOfTheHandlersChangesHasTheMiddlewaresAsyncLocal()
    {
        var saves = new Saves();
        Options = queue => queue.Use(async (_, next) =>
        {
            Ambient.Value = "acme";
            await next();
        });
        await Put("a/1");

        await HandleDue(Record, services => services.AddDbContext<Depot>(db => Configure(db).AddInterceptors(saves)));

        Assert.Equal(["acme"], saves.Tenants);
        Assert.Equal(["a/1"], await Effects());
    }

    [Fact]
    public async Task MiddlewareThatDoesNotAwaitItsHandlerFails()
    {
        Options = queue => queue.Use((_, next) => Task.FromResult(next().IsCompleted));

        await AssertFails("Await next()", (_, _, token) => Task.Delay(Timeout.Infinite, token));
    }

    [Fact]
    public async Task MiddlewareThatCallsItsHandlerTwiceFailsEvenIfItCatchesThat()
    {
        var calls = 0;
        Options = queue => queue.Use(async (_, next) =>
        {
            await next();
            await Xunit.Record.ExceptionAsync(next);
        });

        await AssertFails("twice", (db, _, _) => Task.FromResult(Add(db, $"{++calls}")));

        Assert.Equal(1, calls);
    }

    [Fact]
    public async Task MiddlewareThatKeepsNextCannotRunTheHandlerLater()
    {
        Func<Task>? kept = null;
        Options = queue => queue.Use((_, next) => Task.FromResult(kept = next));

        await AssertFails("without calling next()", (_, _, _) => Task.CompletedTask);

        Assert.Contains("after its own end", (await Assert.ThrowsAsync<InvalidOperationException>(kept!)).Message);
    }

    [Fact]
    public async Task SwallowedSteeringStillHolds()
    {
        Options = queue => queue.Use(async (_, next) => await Xunit.Record.ExceptionAsync(next));
        var hour = TimeSpan.FromHours(1);

        foreach (var error in (Exception[])[new SnoozeException(hour), new RetryAfterException(hour)])
        {
            await Put($"{error.GetType().Name}/1");
            await Assert.ThrowsAsync<InvalidOperationException>(() => HandleDue((_, _, _) => throw error));
        }
        Assert.Equal(["0 true", "1 true"], await Stored("attempts || ' ' || (due_at > now() + '50 min')"));

        await Put("parked/1");
        await Assert.ThrowsAsync<InvalidOperationException>(() => HandleDue((_, _, _) => throw new ParkException("")));
        Assert.Equal(["f", "f", "t"], await Stored("parked"));
    }

    [Fact]
    public async Task ReturnedSteeringActsAsIfItWereThrown()
    {
        var hour = TimeSpan.FromHours(1);

        await Put("a/1");
        await Assert.ThrowsAsync<SnoozeException>(
            () => HandleDue((_, _, _) => Task.FromResult(new SnoozeException(hour))));
        await Put("b/1");
        await Assert.ThrowsAsync<RetryAfterException>(
            () => HandleDue((_, _, _) => Task.FromResult<object>(new RetryAfterException(hour))));
        await Put("c/1");
        Options = queue => queue.Use((_, _) => Task.FromResult<Exception>(new ParkException("")));
        await Assert.ThrowsAsync<ParkException>(() => HandleDue(Record));

        Assert.Equal(["0 false", "1 false", "1 true"], await Stored("attempts || ' ' || parked"));
    }

    [Theory, InlineData(false), InlineData(true)]
    public async Task ASnoozeHidesNoErrorOfAnotherBranch(bool isReturned)
    {
        Exception[] errors = [new SnoozeException(TimeSpan.FromHours(1)), new IOException("the disk")];
        await Put("a/1");

        await Assert.ThrowsAnyAsync<Exception>(() => HandleDue((_, _, _) =>
            isReturned ? Task.WhenAll(errors.Select(Task.FromException)) : throw new AggregateException(errors)));

        Assert.Equal(["1 true"], await Stored("attempts || ' ' || (last_error LIKE '%the disk%')"));
    }

    [Fact]
    public async Task BranchesThatAllSnoozeCostNoAttempt()
    {
        var snooze = new SnoozeException(TimeSpan.FromHours(1), innerException: new IOException());
        await Put("a/1");

        await Assert.ThrowsAsync<AggregateException>(
            () => HandleDue((_, _, _) => throw new AggregateException(snooze, new FormatException("", snooze))));

        Assert.Equal(["0"], await Stored("attempts"));
    }

    private async Task AssertFails(string words, Work work)
    {
        await Put("a/1");

        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => HandleDue(work));

        Assert.Contains(words, error.Message);
        Assert.Equal(["1"], await Stored("attempts"));
        Assert.Empty(await Effects());
    }

    private sealed class Tenant
    {
        public string? Id { get; set; }
    }

    private sealed class TenantHandler(Wrapping test, Tenant tenant) : IQueueHandler<Depot>
    {
        private readonly string? idAtCreation = tenant.Id;

        public Task HandleAsync(Depot db, QueueMessage message, CancellationToken cancellationToken) =>
            Task.FromResult(test.Add(db, $"handled for {idAtCreation}"));
    }

    private sealed class AuditMiddleware(Wrapping test, Tenant tenant, Depot db) : IQueueMiddleware
    {
        public async Task InvokeAsync(QueueMiddlewareContext context, Func<Task> next)
        {
            await next();
            test.Add(db, $"audited for {tenant.Id}");
        }
    }

    private sealed class Saves : SaveChangesInterceptor
    {
        public List<string?> Tenants { get; } = [];

        public override ValueTask<InterceptionResult<int>> SavingChangesAsync(
            DbContextEventData eventData, InterceptionResult<int> result, CancellationToken cancellationToken = default)
        {
            Tenants.Add(Ambient.Value);
            return new(result);
        }
    }
}
