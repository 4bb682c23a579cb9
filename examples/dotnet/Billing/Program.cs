// The worker that writes invoices. With the argument "migrate", it only applies its migrations.
using Billing;
using Microsoft.EntityFrameworkCore;
using Outbox;

var builder = Host.CreateApplicationBuilder(args);
builder.Logging.AddFilter("Microsoft.EntityFrameworkCore", LogLevel.Warning);
builder.Services.AddDbContext<BillingContext>(options => options
    .UseNpgsql(builder.Configuration.GetConnectionString("Billing"))
    .UseSnakeCaseNamingConvention());

var nats = builder.Configuration.GetConnectionString("Nats") ?? "nats://127.0.0.1:4222";
builder.Services.AddOutboxConsumer<BillingContext, InvoiceHandler>(new()
{
    Name = "billing",
    Subject = "outbox.registration.>",
    Nats = new() { Url = nats },
    // The rest is optional. These events are small, and their handler only adds rows.
    BatchSize = 100,
    AckWait = TimeSpan.FromSeconds(5),
    SaveOncePerBatch = true,
});

var host = builder.Build();
if (args is ["migrate"])
{
    using var scope = host.Services.CreateScope();
    await scope.ServiceProvider.GetRequiredService<BillingContext>().Database.MigrateAsync();
    return;
}

await host.RunAsync();
