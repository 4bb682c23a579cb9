using System.Text.Json;
using Billing;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Mvc.Testing;
using Microsoft.Extensions.DependencyInjection;
using PgOutbox;

namespace Recipes.Queues;

// The guide's test of a handler, in a web application that also has the billing worker.
public sealed class Testing
{
    [Fact]
    public async Task AWebApplicationsTestHandlesAMessageWithoutNats()
    {
        await using var factory = new ServiceWithBilling();
        await using var db = new BillingContext(Configure(new DbContextOptionsBuilder<BillingContext>()).Options);
        var json = JsonSerializer.Serialize(new Payment(Guid.NewGuid(), 250));

        var app = factory.WithWebHostBuilder(web => web.ConfigureServices(s => s.DisableOutboxQueueWorkers()));
        await db.Database.ExecuteSqlAsync(
            $"SELECT outbox.put_message('billing', 'registration', '1', 'paid', {json}::jsonb)");
        await app.Services.HandleDueMessagesAsync("billing");

        Assert.Equal(250, (await db.Invoices.SingleAsync()).Amount);
    }

    private static T Configure<T>(T options) where T : DbContextOptionsBuilder =>
        (T)options.UseNpgsql(Edition.ConnectionString("extension", "app")).UseSnakeCaseNamingConvention();

    private sealed class ServiceWithBilling : WebApplicationFactory<Registrations.RegistrationsContext>
    {
        protected override void ConfigureWebHost(IWebHostBuilder builder) => builder
            .UseContentRoot(AppContext.BaseDirectory)
            .ConfigureServices(services => services
                .AddDbContext<BillingContext>(options => Configure(options))
                .AddOutboxQueue<BillingContext>("billing", queue => queue
                    .Use((_, next) => next())
                    .On<Payment, InvoiceHandler>("paid")));
    }
}
