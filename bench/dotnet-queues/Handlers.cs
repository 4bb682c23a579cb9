// Handlers.dll CONNECTION NATS_URL NAME queue CONCURRENCY, or ... NAME direct BATCH: handles events until it is killed.
using System.Globalization;
using Microsoft.EntityFrameworkCore;
using Outbox;
using PgOutbox;

var (connection, nats, name, kind) = (args[0], args[1], args[2], args[3]);
var size = int.Parse(args[4], CultureInfo.InvariantCulture);
var builder = Host.CreateApplicationBuilder();
builder.Logging.SetMinimumLevel(LogLevel.Warning);
builder.Services.AddDbContext<DbContext>(options => options.UseNpgsql(connection));
if (kind == "queue")
{
#if RELEASED
    builder.Services.AddOutboxQueue<DbContext, Handler>(name, concurrency: size);
#else
    builder.Services.AddOutboxQueue<DbContext>(name, queue =>
    {
        queue.Concurrency = size;
        queue.Timeout = TimeSpan.FromMinutes(1);
        queue.On<Order, TypedHandler>("placed");
    });
#endif
}
else
{
    builder.Services.AddOutboxConsumer<DbContext, Handler>(
        new() { Name = name, Subject = "outbox.order.>", Nats = new() { Url = nats }, BatchSize = size });
}
await builder.Build().RunAsync();

internal sealed record Order(decimal Total);

// The function add_revenue() of bench/queues/effects.sh waits, and records the effect.
internal sealed class Handler : IQueueHandler<DbContext>, IOutboxHandler<DbContext>
{
    public Task HandleAsync(DbContext db, QueueMessage message, CancellationToken cancellationToken) =>
        Apply(db, message.Read<Order>());

    public Task HandleAsync(DbContext db, ReceivedEvent received) => Apply(db, received.Read<Order>());

    public static async Task Apply(DbContext db, Order order) =>
        await db.Database.ExecuteSqlAsync($"SELECT add_revenue('dotnet', {order.Total})");
}

#if !RELEASED
internal sealed class TypedHandler : IQueueHandler<DbContext, Order>
{
    public Task HandleAsync(DbContext db, Order payload, QueueMessage message, CancellationToken cancellationToken) =>
        Handler.Apply(db, payload);
}
#endif
