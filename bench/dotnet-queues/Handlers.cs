// Handlers.dll CONNECTION NATS_URL NAME KIND SIZE: handles events until it is killed.
// The kinds are queue, batches and direct, as bench/queues/effects.sh describes them, and hooked and inbox.
// A SIZE of 0 leaves the queue's options at their defaults.
using System.Globalization;
using Microsoft.EntityFrameworkCore;
using Outbox;
using PgOutbox;

var (connection, nats, name, kind) = (args[0], args[1], args[2], args[3]);
var size = int.Parse(args[4], CultureInfo.InvariantCulture);
var builder = Host.CreateApplicationBuilder();
builder.Logging.SetMinimumLevel(size > 0 ? LogLevel.Warning : LogLevel.Critical);
builder.Services.AddDbContext<Shop>(options => options.UseNpgsql(connection));
if (kind is "queue" or "hooked")
{
    builder.Services.AddOutboxQueue<Shop>(name, queue =>
    {
        if (size > 0)
        {
            queue.Concurrency = size;
            queue.Timeout = TimeSpan.FromMinutes(1);
        }
#if !RELEASE_1_7_0
        if (kind == "hooked")
        {
            queue.Use((_, next) => next());
        }
#endif
        queue.On<Order, TypedHandler>("placed");
    });
}
else if (kind == "batches")
{
    builder.Services.AddOutboxBatchQueue<Shop, Order, BatchHandler>(name, queue =>
    {
        if (size > 0)
        {
            queue.BatchSize = size;
            queue.Timeout = TimeSpan.FromMinutes(1);
        }
        queue.On<Order>("placed");
    });
}
else if (kind == "inbox")
{
    builder.Services.AddHostedService(services =>
        new InboxAlone(services.GetRequiredService<IServiceScopeFactory>(), size));
}
else
{
    builder.Services.AddOutboxConsumer<Shop, DirectHandler>(new()
    {
        Name = name,
        Subject = "outbox.order.>",
        Nats = new() { Url = nats },
        BatchSize = size,
        SaveOncePerBatch = true,
    });
}
await builder.Build().RunAsync();

internal sealed record Order(decimal Total);

// The function add_revenue() of bench/queues/effects.sh records the effect.
internal sealed class Shop(DbContextOptions<Shop> options) : DbContext(options)
{
    // Consumer.cs calls its handler for each event. This list lets it write a batch in one statement, too.
    public List<Order> Unsaved { get; } = [];

    public Task ApplyAsync(Order order) => Database.ExecuteSqlAsync($"SELECT add_revenue('dotnet', {order.Total})");

    public Task ApplyAsync(IEnumerable<Order> orders)
    {
        var totals = orders.Select(order => order.Total).ToArray();
        return Database.ExecuteSqlAsync($"SELECT add_revenue('dotnet', total) FROM unnest({totals}) AS total");
    }

    public override async Task<int> SaveChangesAsync(CancellationToken cancellationToken = default)
    {
        if (Unsaved.Count > 0)
        {
            await ApplyAsync(Unsaved);
            Unsaved.Clear();
        }
        return await base.SaveChangesAsync(cancellationToken);
    }
}

internal sealed class DirectHandler : IOutboxHandler<Shop>
{
    public Task HandleAsync(Shop db, ReceivedEvent received)
    {
        db.Unsaved.Add(received.Read<Order>());
        return Task.CompletedTask;
    }
}

internal sealed class TypedHandler : IQueueHandler<Shop, Order>
{
    public Task HandleAsync(Shop db, Order payload, QueueMessage message, CancellationToken cancellationToken) =>
        db.ApplyAsync(payload);
}

internal sealed class BatchHandler : IQueueBatchHandler<Shop, Order>
{
    public Task HandleAsync(Shop db, IReadOnlyList<QueueBatchItem<Order>> batch, CancellationToken cancellationToken) =>
        db.ApplyAsync(batch.Select(item => item.Payload));
}
