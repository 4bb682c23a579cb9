using System.Runtime.InteropServices;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using PgOutbox;

namespace Recipes.Queues;

// What the libraries' suite cannot see of a batch handler: its types, and the call for tests.
public sealed class Batching() : QueueTest("extension")
{
    private abstract record Change;

    private sealed record Paid(decimal Amount) : Change;

    private sealed record Cancelled(string Reason) : Change;

    [Fact]
    public async Task TheCallForTestsGivesABatchHandlerTypedPayloads()
    {
        using var host = NewHost(Name);
        await Put("a", "paid", """{"amount": 5}""");
        await Put("a", "cancelled", """{"reason": "late"}""");
        await Put("a", "paid", """{"amount": 7}""");

        Assert.Equal(3, await host.Services.HandleDueMessagesAsync(Name));

        Assert.Equal(["Paid { Amount = 5 }, Cancelled { Reason = late }", "Paid { Amount = 7 }"], await Effects());
        Assert.Empty(await Stored("id"));
    }

    [Fact]
    public async Task TheCallForTestsThrowsTheErrorOfTheGuiltyMessage()
    {
        using var host = NewHost(Name);
        await Put("a", "paid", """{"amount": 5}""");
        await Put("a", "paid", """{"amount": -1}""");
        await Put("a", "paid", """{"amount": 7}""");

        await Assert.ThrowsAsync<ArithmeticException>(() => host.Services.HandleDueMessagesAsync(Name));

        Assert.Equal(["Paid { Amount = 5 }"], await Effects());
        Assert.Equal(["1 false", "0 false"], await Stored("attempts || ' ' || leased"));
    }

    [Fact]
    public async Task EachHalfOfABatchGetsFreshPayloadsBytesAndHeaders()
    {
        await using var services = new ServiceCollection()
            .AddSingleton(this)
            .AddDbContext<Depot>(options => Configure(options))
            .AddOutboxBatchQueue<Depot, int[], Spoiler>(Name, queue => queue.On<int[]>("paid"))
            .BuildServiceProvider();
        await Put("a", "paid", "[1]");
        await Put("a", "paid", "[2]");

        await services.HandleDueMessagesAsync(Name);

        Assert.Equal(["1 False", "2 False"], await Effects());
    }

    private Task<List<string>> Put(string aggregate, string type, string json) =>
        Sql($"SELECT outbox.put_message('{Name}', 'order', '{aggregate}', '{type}', '{json}')");

    private IHost NewHost(string queueName)
    {
        var builder = Host.CreateEmptyApplicationBuilder(settings: null);
        builder.Services.AddSingleton(this).AddDbContext<Depot>(options => Configure(options));
        builder.Services.AddOutboxBatchQueue<Depot, Change, ChangesHandler>(queueName, queue =>
        {
            queue.Timeout = TimeSpan.FromMinutes(1);
            queue.BatchSize = 2;
            queue.On<Paid>("paid").On<Cancelled>("cancelled");
        });
        return builder.Build();
    }

    // It changes all that it can reach, and then fails unless its message is alone.
    private sealed class Spoiler(Batching test) : IQueueBatchHandler<Depot, int[]>
    {
        public Task HandleAsync(
            Depot db, IReadOnlyList<QueueBatchItem<int[]>> batch, CancellationToken cancellationToken)
        {
            foreach (var (payload, message) in batch)
            {
                test.Add(db, $"{payload[0]} {message.Headers.ContainsKey("seen")}");
                payload[0] = 8;
                MemoryMarshal.AsMemory(message.Payload).Span[1] = (byte)'9';
                ((IDictionary<string, string>)message.Headers)["seen"] = "yes";
            }
            return batch.Count > 1 ? throw new ArithmeticException() : Task.CompletedTask;
        }
    }

    private sealed class ChangesHandler(Batching test) : IQueueBatchHandler<Depot, Change>
    {
        public Task HandleAsync(
            Depot db, IReadOnlyList<QueueBatchItem<Change>> batch, CancellationToken cancellationToken)
        {
            test.Add(db, string.Join(", ", batch.Select(item => item.Payload)));
            return batch.Any(item => item.Payload is Paid { Amount: < 0 })
                ? throw new ArithmeticException()
                : Task.CompletedTask;
        }
    }
}
