using System.Diagnostics;
using System.Text.Json;
using System.Text.Json.Serialization;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using NATS.Client.Core;
using NATS.Client.JetStream;
using Npgsql;

namespace Recipes;

// What the producer saves reaches a handler of Consumer.cs unchanged, in order and with one effect.
public abstract class Consuming(string database) : Edition(database)
{
    [Fact]
    public async Task EventsOfOneSaveKeepTheirOrderAndGetGeneratedKeys()
    {
        await using var db = Connect();
        string[] types = ["placed", "paid", "shipped"];
        var orders = Enumerable.Range(0, 100).Select(_ => AddOrder(db)).ToList();
        foreach (var type in types)
        {
            orders.ForEach(order => order.Raise(type, 0));
        }
        await db.SaveChangesAsync();

        var effects = await Consume(300, (_, received) => $"{received.AggregateId} {received.Type}", saveOnce: true);

        var typesOf = effects.Select(effect => effect.Split(' ')).ToLookup(words => words[0], words => words[1]);
        Assert.All(orders, order => Assert.Equal(types, typesOf[$"{order.Id}"]));
    }

    [Fact]
    public async Task MetadataAndNullCharactersArrive()
    {
        var references = new JsonSerializerOptions { ReferenceHandler = ReferenceHandler.Preserve };
        var card = new Card { Id = "a\0b" };
        await using var db = Connect();
        var order = AddOrder(db);
        order.Raise("text", card);
        Producer.Json = references;
        order.Raise("references", new List<Method> { card, card });
        Producer.Json = JsonSerializerOptions.Web;
        await db.SaveChangesAsync();
        var json = """{"$type": "card", "id": "sorted"}""";
        await db.Database.ExecuteSqlAsync($"SELECT outbox.enqueue({Name}, {order.Id}, 'jsonb', {json}::jsonb)");

        var effects = await Consume(3, (_, received) => Uri.EscapeDataString(received.Type == "references"
            ? ((Card)received.Read<List<Method>>(references).Distinct().Single()).Id
            : ((Card)received.Read<Method>()).Id));

        Assert.Equal(["a%00b", "a%00b", "sorted"], effects);
    }

    [Fact]
    public async Task HeadersAndTheTraceArrive()
    {
        using var listener = new ActivityListener
        {
            ShouldListenTo = source => source.Name == "Outbox",
            Sample = (ref _) => ActivitySamplingResult.AllData,
        };
        ActivitySource.AddActivityListener(listener);
        await using var db = Connect();
        using var request = new Activity("request").Start();
        AddOrder(db).Raise("geprüft", 0, new Dictionary<string, string> { ["X-Name"] = "Müller" });
        request.Stop();
        await db.SaveChangesAsync();

        var effects = await Consume(1, (_, received) =>
            $"{received.Type} {received.Header("X-Name")} {Activity.Current?.Kind} {Activity.Current?.ParentId}");

        Assert.Equal([$"geprüft Müller Consumer {request.Id}"], effects);
    }

    [Fact]
    public async Task AnEventOfAHandlerContinuesTheTraceOfItsCause()
    {
        await using var db = Connect();
        var order = AddOrder(db);
        List<string> traces = [];
        for (var i = 0; i < 3; i++)
        {
            using var request = new Activity("request").SetParentId(
                ActivityTraceId.CreateRandom(), ActivitySpanId.CreateRandom()).Start();
            order.Raise("changed", 0);
            traces.Add($"{request.TraceId}");
        }
        await db.SaveChangesAsync();

        await Consume(3, role: "app", saveOnce: true, handle: (db, _) =>
        {
            db.AddEvent(Orders(db).Single(), "reply", Name, 0);
            return null;
        });

        Assert.Equal(traces, await Query<string>($"""
            SELECT split_part(headers ->> 'traceparent', '-', 2) FROM outbox.events
            WHERE event_type = {Name} ORDER BY position
            """));
    }

    // With nothing to save, only the consumer's own check comes between the error and the commit.
    [Fact]
    public async Task AnSqlErrorThatTheHandlerCatchesLosesNothing()
    {
        var numbers = await Produce(200);
        var failures = 1;

        var effects = await Consume(200, (db, received) =>
        {
            var number = received.Read<string>();
            var divisor = number == "110" && failures-- > 0 ? 0 : 1;
            _ = Record.Exception(() => db.Database.ExecuteSql(
                $"INSERT INTO effects (consumer, text) SELECT {Name}, {number} WHERE 1 / {divisor} = 1"));
            return null;
        });

        Assert.Equal(numbers, effects);
    }

    [Fact]
    public async Task AHandlerThatLosesItsConnectionAndWritesOnRepeatsNothing()
    {
        var numbers = await Produce(3);
        var failures = 1;

        var effects = await Consume(3, (db, received) =>
        {
            if (failures-- > 0)
            {
                _ = Record.Exception(() => db.Database.ExecuteSql($"SELECT pg_terminate_backend(pg_backend_pid())"));
                // Dapper does this by itself.
                db.Database.GetDbConnection().Open();
            }
            using var command = db.Database.GetDbConnection().CreateCommand();
            command.CommandText = $"INSERT INTO effects (consumer, text) VALUES ('{Name}', {received.Read<string>()})";
            command.ExecuteNonQuery();
            return null;
        });

        Assert.Equal(numbers, effects);
    }

    // The error is one that EnableRetryOnFailure() would retry with the same context.
    [Fact]
    public async Task NeitherARollbackNorARedeliveryRepeatsAnEffect()
    {
        var numbers = await Produce(200);
        var failures = 2;

        var effects = await Consume(200, Handle, saveOnce: true);
        Assert.Equal(numbers, effects);

        numbers.AddRange(await Produce(1));
        Assert.Equal(numbers, await Consume(201, Handle));

        string Handle(Shop db, ReceivedEvent received) => received.Read<string>() == "108" && failures-- > 0
            ? throw new PostgresException("planned", "ERROR", "ERROR", PostgresErrorCodes.SerializationFailure)
            : received.Read<string>();
    }

    [Fact]
    public async Task AHandlerSeesEarlierEffectsAndCanRaiseEvents()
    {
        var numbers = await Produce(10);

        var effects = await Consume(10, role: "app", handle: (db, _) =>
        {
            db.AddEvent(AddOrder(db), "reply", Name, 0);
            return $"{db.Effects.Count(effect => effect.Consumer == Name) + 1}";
        });

        Assert.Equal(numbers, effects);
        Assert.Equal([10], await Query<long>($"SELECT count(*) FROM outbox.events WHERE event_type = {Name}"));
    }

    [Fact]
    public async Task AHandlerLoadsWhatAnEarlierOneChangedWithSql()
    {
        var numbers = await Produce(10);

        var effects = await Consume(10, (db, _) =>
        {
            Orders(db).ExecuteUpdate(set => set.SetProperty(o => o.Total, o => o.Total + 1));
            return $"{Orders(db).Single().Total}";
        });

        Assert.Equal(numbers, effects);
    }

    [Fact]
    public async Task CapturedRowsCanBeSavedAgain()
    {
        var noon = new DateTime(2026, 3, 1, 12, 0, 0, 1, 2, DateTimeKind.Utc);
        Talk[] talks =
        [
            new(1, noon, noon, new DateOnly(2026, 3, 1), TimeSpan.FromHours(26), [0, 255]),
            new(2, default, default, default, TimeSpan.FromDays(2), null),
            new(3, DateTime.MaxValue, noon, DateOnly.MaxValue, -new TimeSpan(1, 2, 3, 4, 5), []),
        ];
        await using var owner = Connect("owner");
        await owner.Database.ExecuteSqlAsync($"SELECT outbox.capture('talks', {Name})");
        owner.Talks.AddRange(talks);
        await owner.SaveChangesAsync();

        await Consume(3, (db, received) =>
        {
            db.Copies.Add(received.Read<Talk>(CapturedRows.SnakeCase));
            return null;
        });

        Assert.Equal([1, 2, 3], await Query<int>($"SELECT id FROM (TABLE talks INTERSECT TABLE copies) t ORDER BY id"));
    }

    // Saves events of one new aggregate, and returns their payloads.
    private async Task<List<string>> Produce(int count)
    {
        await using var db = Connect();
        var order = AddOrder(db);
        var numbers = Enumerable.Range(1, count).Select(number => $"{number}").ToList();
        numbers.ForEach(number => order.Raise("changed", number));
        await db.SaveChangesAsync();
        return numbers;
    }

    // Reads this test's events as a backlog, with a new durable, until the inbox has so many.
    // What the handler returns is saved as an effect. Returns all effects in order.
    private async Task<List<string>> Consume(
        int count, Func<Shop, ReceivedEvent, string?> handle, bool saveOnce = false, string role = "consumer")
    {
        Assert.Equal([true], await Query<bool>($"SELECT outbox.flush('2 min')"));
        var builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Logging.AddConsole().AddFilter("Microsoft", LogLevel.None).SetMinimumLevel(LogLevel.Warning);
        builder.Services.AddDbContext<Shop>(options => Configure(options, role, retry: true));
        builder.Services.AddSingleton(new Handler(Name, handle));
        builder.Services.AddOutboxConsumer<Shop, Handler>(new()
        {
            Name = Name,
            Durable = $"{Name}_{count}",
            Subject = $"outbox.{Name}.>",
            Nats = new() { Url = Setting("NATS_URL") },
            SaveOncePerBatch = saveOnce,
        });
        using var host = builder.Build();
        await host.StartAsync();
        await WaitUntil(async () =>
            (await Query<long>($"SELECT count(*) FROM outbox.inbox WHERE consumer = {Name}"))[0] == count);

        // Deleting the durable ends the last fetch, which the host would wait for.
        var stop = host.StopAsync();
        var patience = TimeSpan.FromMinutes(2);
        await using var nats = new NatsConnection(
            new() { Url = Setting("NATS_URL"), ConnectTimeout = patience, RequestTimeout = patience });
        Assert.True(await new NatsJSContext(nats).DeleteConsumerAsync("OUTBOX", $"{Name}_{count}"));
        await stop;
        return await Query<string>($"SELECT text FROM effects WHERE consumer = {Name} ORDER BY id");
    }

    private sealed class Handler(string name, Func<Shop, ReceivedEvent, string?> handle) : IOutboxHandler<Shop>
    {
        public async Task HandleAsync(Shop db, ReceivedEvent received)
        {
            if (handle(db, received) is { } text)
            {
                await db.AddAsync(new Effect(name, text));
            }
        }
    }

    [JsonDerivedType(typeof(Card), "card")]
    private abstract class Method;

    private sealed class Card : Method
    {
        public required string Id { get; init; }
    }
}
