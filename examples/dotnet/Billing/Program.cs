// The worker that writes invoices. With the argument "migrate", it only applies its migrations.
using Billing;
using Microsoft.EntityFrameworkCore;
using PgOutbox;

var builder = Host.CreateApplicationBuilder(args);
builder.Logging.AddFilter("Microsoft.EntityFrameworkCore", LogLevel.Warning);
builder.Services.AddDbContext<BillingContext>(options => options
    .UseNpgsql(builder.Configuration.GetConnectionString("Billing"))
    .UseSnakeCaseNamingConvention());
builder.Services.AddOutboxQueue<BillingContext>("billing", queue =>
{
    queue.Timeout = TimeSpan.FromMinutes(1);
    queue.IgnoreUnknownTypes = true;
    queue.On<Payment, InvoiceHandler>("paid");
    queue.On<Payment, InvoiceHandler>("refunded");
});

var host = builder.Build();
if (args is ["migrate"])
{
    using var scope = host.Services.CreateScope();
    await scope.ServiceProvider.GetRequiredService<BillingContext>().Database.MigrateAsync();
    return;
}

await host.RunAsync();
