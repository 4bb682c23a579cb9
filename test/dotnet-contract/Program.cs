// The program that the libraries' common suite drives. test/t/libraries/README.md says what it must do.
using System.Text.Json;
using Contract;
using Microsoft.EntityFrameworkCore;
using Outbox;
using PgOutbox;

var setup = JsonSerializer.Deserialize<Setup>(args[0], JsonSerializerOptions.Web)!;
var connection = $"Host={setup.Host};Port={setup.Port};Database={setup.Database};Username={setup.User};" +
    $"Password={setup.Password};Maximum Pool Size={setup.PoolSize};No Reset On Close={setup.Pooler}";

using var output = new Output();
var builder = Host.CreateEmptyApplicationBuilder(settings: null);
builder.Logging.AddProvider(output);
builder.Services.Configure<HostOptions>(host => host.ShutdownTimeout = TimeSpan.FromSeconds(1));
builder.Services.AddSingleton(setup).AddDbContext<Store>(options => options.UseNpgsql(connection).UseOutbox());
#if RELEASED
builder.Services.AddOutboxQueue<Store, Handler>(setup.Queue, setup.Concurrency);
#else
builder.Services.AddOutboxQueue<Store>(setup.Queue, queue =>
{
    queue.Concurrency = setup.Concurrency;
    queue.Timeout = setup.TimeoutMs is { } timeout ? TimeSpan.FromMilliseconds(timeout) : null;
    queue.IgnoreUnknownTypes = setup.Lenient;
    queue.On<Script, Handler>("run");
});
#endif
await builder.Build().RunAsync();
