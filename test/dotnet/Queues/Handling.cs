using System.Diagnostics;
using System.Text;
using System.Text.Json;
using System.Text.Json.Serialization;
using Microsoft.Extensions.DependencyInjection;
using PgOutbox;

namespace Recipes.Queues;

// What happens to one message, seen through the call for tests.
public abstract class Handling(string database) : QueueTest(database)
{
    private const string Trace = "0af7651916cd43dd8448eb211c80319c";

    [Fact]
    public async Task TheCallForTestsHandlesAllThatIsDueInOrder()
    {
        await Put("a/1", "a/2", "a/3");

        Assert.Equal(3, await HandleDue(Record));

        Assert.Equal(["a/1", "a/2", "a/3"], await Effects());
        Assert.Empty(await Stored("id"));
        Assert.Empty(Complaints);
    }

    [Fact]
    public async Task TheCallForTestsRefusesToRaceWithAWorker()
    {
        var host = await Start(Record);

        var racing = await Assert.ThrowsAsync<InvalidOperationException>(
            () => host.Services.HandleDueMessagesAsync(Name));
        var unknown = await Assert.ThrowsAsync<InvalidOperationException>(
            () => host.Services.HandleDueMessagesAsync("other"));

        Assert.Contains("DisableOutboxQueueWorkers()", racing.Message);
        Assert.Contains("AddOutboxQueue()", unknown.Message);
    }

    [Fact]
    public async Task TheCallForTestsNeedsNoHost()
    {
        await Put("a/1");
        await using var services = new ServiceCollection()
            .AddDbContext<Depot>(options => Configure(options))
            .AddSingleton<Work>(Record)
            .AddOutboxQueue<Depot, Handler>(Name)
            .BuildServiceProvider();

        Assert.Equal(1, await services.HandleDueMessagesAsync(Name));
    }

    [Fact]
    public void AQueueHasOneHandler()
    {
        var services = new ServiceCollection().AddOutboxQueue<Depot, Handler>(Name);

        services.AddOutboxQueue<Depot, Handler>("other");
        Assert.Throws<InvalidOperationException>(() => services.AddOutboxQueue<Depot, Handler>(Name));
        Assert.Throws<ArgumentOutOfRangeException>(() => services.AddOutboxQueue<Depot, Handler>("third", 0));
        Assert.Throws<InvalidOperationException>(() => services.AddOutboxQueue<Depot>(
            "typed", queue => queue.On<object, Handler>("paid").On<object, Handler>("paid")));
    }

    [Fact]
    public async Task AFailureIsRolledBackRecordedAndThrown()
    {
        await Put("a/1");
        var failure = new FormatException("NUL \0, half \ud800, end");

        var thrown = await Assert.ThrowsAsync<FormatException>(() => HandleDue(async (db, _, token) =>
        {
            Add(db, "saved").Raise("made", 0);
            await db.SaveChangesAsync(token);
            throw failure;
        }));

        Assert.Same(failure, thrown);
        Assert.Empty(await Effects());
        Assert.Empty(await Produced());
        Assert.StartsWith(
            "1 System.FormatException: NUL \uFFFD, half \uFFFD, end",
            Assert.Single(await Stored("attempts || ' ' || last_error")));
    }

    [Fact]
    public async Task AnEventWithADerivedIdIsNotRepeated()
    {
        var id = Guid.NewGuid();
        for (var time = 0; time < 2; time++)
        {
            // Without its entry in the inbox, an event is handled again.
            await Sql($"DELETE FROM outbox.inbox WHERE event_id = '{id}'");
            await Sql($$"""
                SELECT outbox.put_message('{{Name}}', 'order', '{{Name}}', 'paid', '{}', '{{id}}',
                    '{"traceparent": "00-{{Trace}}-b7ad6b7169203331-01"}')
                """);
            Assert.Equal(1, await HandleDue(IssueAsync));
        }

        var headers = await Sql($"SELECT headers FROM outbox.events WHERE aggregate_id = '{Name}'");
        Assert.Contains(Trace, Assert.Single(headers));
        Assert.Empty(Complaints);

        static async Task IssueAsync(Depot db, QueueMessage message, CancellationToken cancellationToken)
        {
            var payload = JsonSerializer.Serialize(new { Total = 250 }, Producer.Json);
            // Save earlier events first. Give each further event another id, or it is dropped.
            await db.SaveChangesAsync(cancellationToken);
            await db.Database.ExecuteSqlAsync($"""
                SELECT outbox.enqueue('invoice', {message.AggregateId}, 'issued', {payload}::jsonb,
                    event_id => md5('billing issued ' || {message.Id})::uuid, on_conflict => 'return',
                    headers => jsonb_strip_nulls(jsonb_build_object('traceparent', {Activity.Current?.Id}::text)))
                """, cancellationToken);
        }
    }

    [Fact]
    public async Task AMessageHasItsFieldsAndReadsItsPayload()
    {
        var id = Guid.NewGuid();
        await Sql($$"""
            SELECT outbox.put_message('{{Name}}', 'order', 'ü 1', 'paid', '{"$type": "card", "id": "x"}', '{{id}}',
                '{"tenant": "é"}', 7)
            """);
        QueueMessage seen = new();

        await HandleDue((_, message, _) => Task.FromResult(seen = message));

        Assert.Equal(
            (id, "order", "ü 1", "paid", 7L, 1, "é"),
            (seen.Id, seen.AggregateType, seen.AggregateId, seen.Type, seen.AggregateVersion, seen.Attempt,
                seen.Headers["tenant"]));
        Assert.Equal(new Card("x"), seen.Read<Method>());
        Assert.Throws<JsonException>(() => seen.Read<Billing.Payment>());
        Assert.Equal(0, seen.Read<Billing.Payment>(JsonSerializerOptions.Web).Amount);
    }

    [Theory]
    [InlineData("\"data\": [1]", "[1]")]
    [InlineData("\"datacontenttype\": \"text/plain\", \"data\": \"é\"", "é")]
    [InlineData("\"data_base64\": \"eHl6\"", "xyz")]
    public async Task AStructuredEventKeepsItsEnvelopeUnlessAnOptionUnwrapsIt(string data, string expected)
    {
        var put = $$"""
            SELECT outbox.put_message('{{Name}}', 'order', 'a', '1',
                '{"specversion": "1.0", "type": "1", "tenant": "A & Ö", {{data}}}')
            """;
        QueueMessage seen = new();
        await Sql(put);
        await HandleDue((_, message, _) => Task.FromResult(seen = message));
        Assert.Equal("1.0", seen.Read<JsonElement>().GetProperty("specversion").GetString());

        await Sql(put);
        Options = queue => queue.UnwrapCloudEvents = true;
        await HandleDue((_, message, _) => Task.FromResult(seen = message));

        Assert.Equal(expected, Encoding.UTF8.GetString(seen.Payload.Span));
        Assert.Equal("A%20&%20%C3%96", seen.Headers["ce-tenant"]);
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task FurtherEventsContinueTheTrace(bool isRecorded)
    {
        using var listener = new ActivityListener
        {
            ShouldListenTo = source => isRecorded && source.Name == "Outbox",
            Sample = (ref _) => ActivitySamplingResult.AllData,
        };
        ActivitySource.AddActivityListener(listener);
        foreach (var parent in new[] { $"00-{Trace}-b7ad6b7169203331-01", "nonsense" })
        {
            await Sql($$"""
                SELECT outbox.put_message('{{Name}}', 'order', 'a', 'paid', '0', NULL, '{"traceparent": "{{parent}}"}')
                """);
        }

        await HandleDue((db, _, _) =>
        {
            Add(db, Activity.Current?.Source.Name ?? "").Raise("made", 0);
            return Task.CompletedTask;
        });

        Assert.All(await Effects(), source => Assert.Equal(isRecorded ? "Outbox" : "", source));
        Assert.Equal(["t", "f"], await Sql($"""
            SELECT coalesce(headers ->> 'traceparent', '') LIKE '00-{Trace}-%' FROM outbox.events
            WHERE aggregate_type = '{Name}' ORDER BY position
            """));
    }

    [Fact]
    public async Task APooledContextWithLazyProxiesStartsCleanForEachMessage()
    {
        await Put("a/1", "a/2");
        await Sql($"""
            WITH box AS (INSERT INTO parcels (test, text) VALUES ('{Name}', 'box') RETURNING id)
            INSERT INTO parcels (test, text, parent_id) SELECT '{Name}', 'item', id FROM box
            """);

        await HandleDue(
            async (db, _, token) =>
            {
                Assert.Empty(db.ChangeTracker.Entries());
                var item = await db.Parcels.SingleAsync(parcel => parcel.Test == Name && parcel.Text == "item", token);
                item.Parent!.Text += "!";
                item.Parent.Raise("marked", 0);
            },
            services => services.AddDbContextPool<Depot>(options => Configure(options).UseLazyLoadingProxies()));

        Assert.Equal(["box!!", "item"], await Effects());
        Assert.Equal(["marked", "marked"], await Produced());
    }

    [JsonDerivedType(typeof(Card), "card")]
    private record Method;

    private sealed record Card(string Id) : Method;
}
