using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;

namespace Recipes;

// Recipes.dll DURABLE: does with Consumer.cs what the consumers in Node and Go do, so that it can pass their tests.
public sealed class RevenueConsumer : IOutboxHandler<DbContext>
{
    public static async Task Main(string[] args)
    {
        var builder = Host.CreateApplicationBuilder();
        var settings = builder.Configuration;
        builder.Logging.AddFilter("Microsoft", LogLevel.Critical).AddFilter("Outbox", LogLevel.Debug);
        builder.Services.AddDbContext<DbContext>(options => options.UseNpgsql(
            $"Host={settings["PGHOST"]};Port={settings["PGPORT"]};Database={settings["PGDATABASE"]}"));
        builder.Services.AddOutboxConsumer<DbContext, RevenueConsumer>(new()
        {
            Name = "dotnet",
            Durable = args[0],
            Subject = "outbox.order.>",
            Nats = new()
            {
                Url = settings["NATS_URL"]!,
                AuthOpts = new() { Username = settings["NATS_USER"], Password = settings["NATS_PASSWORD"] },
            },
        });
        await builder.Build().RunAsync();
    }

    public Task HandleAsync(DbContext db, ReceivedEvent received) =>
        db.Database.ExecuteSqlAsync($"SELECT add_revenue('dotnet', {received.Read<Placed>().Total})");

    private sealed record Placed(decimal Total);
}
