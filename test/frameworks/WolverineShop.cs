using System.Text;
using JasperFx.CodeGeneration;
using Microsoft.EntityFrameworkCore;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Outbox;
using Wolverine;
using Wolverine.Configuration;
using Wolverine.EntityFrameworkCore;
using Wolverine.Postgresql;
using Wolverine.Runtime;
using Wolverine.Transports;
using Wolverine.Transports.Sending;

namespace Shop;

public sealed record NeverSent;

// Wolverine with its outbox for EF Core. Sales also go to a second endpoint.
// Commands share the events' old endpoint at first. The new routes give them their own, so they don't keep it durable.
internal sealed class WolverineShop(DbContextOptions<WolverineShop> options) : DbContext(options)
{
    private static readonly Uri Exchange = new("rabbitmq://exchange/shop");
    private static readonly Uri Newsletter = new("rabbitmq://queue/newsletter");
    private static readonly Uri Shipping = new("rabbitmq://queue/shipping");

    public static async Task Run(bool isAdopted)
    {
        if (!isAdopted)
        {
            await RunHost(hasNewRoutes: false, isAdopted);
        }
        // A deployment that comes before the adoption must lose nothing either.
        await RunHost(hasNewRoutes: true, isAdopted);
    }

    private static async Task RunHost(bool hasNewRoutes, bool isAdopted)
    {
        var builder = Workload.NewHost();
        builder.Services.AddDbContextWithWolverineIntegration<WolverineShop>(db => db.UseNpgsql(Workload.Database));
        builder.UseWolverine(options => Configure(options, hasNewRoutes, new Broker(isUp: isAdopted)));
        using var host = builder.Build();
        await host.StartAsync();
        await Workload.Write((order, commits) => Change(host, order, commits));

        using var scope = host.Services.CreateScope();
        var bus = scope.ServiceProvider.GetRequiredService<IMessageBus>();
        if (!hasNewRoutes)
        {
            await bus.PublishAsync(new SaleStarted(), new DeliveryOptions().WithHeader("long", new string('ü', 200)));
            await bus.ScheduleAsync(new OrderChanged(4, 1), TimeSpan.FromDays(1));
        }
        if (isAdopted)
        {
            await bus.ScheduleAsync(new OrderChanged(3, 1), TimeSpan.FromSeconds(1));
            await Workload.WaitUntil("""
                NOT EXISTS (SELECT FROM wolverine.wolverine_outgoing_envelopes)
                AND NOT EXISTS (SELECT FROM wolverine.wolverine_incoming_envelopes WHERE status <> 'Handled')
                """);
        }
        await host.StopAsync();
    }

    private static void Configure(WolverineOptions options, bool hasNewRoutes, Broker broker)
    {
        // These save the test a compiler and the election of a leader.
        options.CodeGeneration.TypeLoadMode = TypeLoadMode.Static;
        options.Durability.Mode = DurabilityMode.Solo;

        options.PersistMessagesWithPostgresql(Workload.Database);
        options.UseEntityFrameworkCoreTransactions();
        options.Transports.Add(broker);
        options.PublishMessage<ShipOrder>().To(hasNewRoutes ? Shipping : Exchange).UseDurableOutbox();
        options.PublishMessage<SaleStarted>().To(Newsletter).UseDurableOutbox();
        if (hasNewRoutes)
        {
            options.PublishMessage<OrderChanged>().To(options.OutboxEndpoint());
            options.PublishMessage<SaleStarted>().To(options.OutboxEndpoint());
            options.PublishMessage<NeverSent>().To("rabbitmq://exchange/shop").UseDurableOutbox();
        }
        else
        {
            options.PublishMessage<OrderChanged>().To(Exchange);
            options.PublishMessage<SaleStarted>().To(Exchange);
        }
    }

    private static async Task Change(IHost host, int order, bool commits)
    {
        await using var scope = host.Services.CreateAsyncScope();
        var outbox = scope.ServiceProvider.GetRequiredService<IDbContextOutbox<WolverineShop>>();
        await using var transaction = await outbox.DbContext.Database.BeginTransactionAsync();
        foreach (var message in await Workload.Change(outbox.DbContext, order))
        {
            await outbox.PublishAsync(message);
        }
        await (commits ? outbox.SaveChangesAndFlushMessagesAsync() : outbox.DbContext.SaveChangesAsync());
    }

    private sealed class Broker(bool isUp) : TransportBase<BrokerEndpoint>("rabbitmq", "stand-in", [])
    {
        private readonly BrokerEndpoint[] all = [new(Exchange, isUp), new(Newsletter, isUp), new(Shipping, isUp)];

        protected override IEnumerable<BrokerEndpoint> endpoints() => all;

        protected override BrokerEndpoint findEndpointByUri(Uri uri) => all.Single(endpoint => endpoint.Uri == uri);
    }

    private sealed class BrokerEndpoint(Uri uri, bool isUp) : Endpoint(uri, EndpointRole.Application), ISender
    {
        public bool SupportsNativeScheduledSend => false;

        public Uri Destination => Uri;

        public Task<bool> PingAsync() => Task.FromResult(isUp);

        public ValueTask SendAsync(Envelope envelope)
        {
            if (!isUp)
            {
                throw new IOException("The broker is down.");
            }
            Workload.Deliver(Encoding.UTF8.GetString(envelope.Data!));
            return ValueTask.CompletedTask;
        }

        public override ValueTask<IListener> BuildListenerAsync(IWolverineRuntime runtime, IReceiver receiver) =>
            throw new NotSupportedException();

        protected override ISender CreateSender(IWolverineRuntime runtime) => this;
    }
}
