using System.Text;
using DotNetCore.CAP;
using DotNetCore.CAP.Internal;
using DotNetCore.CAP.Messages;
using DotNetCore.CAP.Transport;
using Microsoft.EntityFrameworkCore;
using Microsoft.Extensions.DependencyInjection;
using Outbox;

namespace Shop;

// CAP, in the transactions of EF Core.
internal static class CapShop
{
    private static bool brokerIsUp;

    public static async Task Run(bool isAdopted)
    {
        brokerIsUp = isAdopted;
        if (!isAdopted)
        {
            // CAP's ids begin with the worker's, so these earlier messages have the higher ones.
            await RunHost(worker: 2, publisher => publisher.PublishAsync("shop.sale.started", new SaleStarted()));
        }
        await RunHost(worker: 1, publisher =>
            publisher.PublishDelayAsync(TimeSpan.FromHours(26), "shop.order.changed", new OrderChanged(1, 0)));
    }

    private static async Task RunHost(int worker, Func<ICapPublisher, Task> publishFirst)
    {
        var builder = Workload.NewHost();
        var services = builder.Services;
        services.AddCap(cap =>
        {
            cap.UsePostgreSql(Workload.Database);
            cap.RegisterExtension(new Broker());
            if (brokerIsUp)
            {
                // By default, the backlog would wait for four minutes.
                cap.FallbackWindowLookbackSeconds = 0;
                cap.FailedRetryInterval = 1;
            }
        });
        services.SkipAdoptedTopics("shop.order.changed", "shop.sale.started");
        services.AddSingleton<ISnowflakeId>(new SnowflakeId(worker));

        // A host would start CAP in the background, without a way to wait for its tables.
        await using var provider = services.BuildServiceProvider();
        await provider.GetRequiredService<IBootstrapper>().BootstrapAsync();
        var publisher = provider.GetRequiredService<ICapPublisher>();
        await publishFirst(publisher);
        await Workload.Write((order, commits) => Change(publisher, order, commits));

        var unfinished = brokerIsUp ? "'Scheduled', 'Failed'" : "'Scheduled'";
        await Workload.WaitUntil($"""NOT EXISTS (SELECT FROM cap.published WHERE "StatusName" IN ({unfinished}))""");
    }

    private static async Task Change(ICapPublisher publisher, int order, bool commits)
    {
        await using var db = new DbContext(new DbContextOptionsBuilder().UseNpgsql(Workload.Database).Options);
        using var transaction = db.Database.BeginTransaction(publisher);
        foreach (var message in await Workload.Change(db, order))
        {
            await publisher.PublishAsync(message is ShipOrder ? "shop.order.ship" : "shop.order.changed", message);
        }
        await (commits ? transaction.CommitAsync() : transaction.RollbackAsync());
    }

    // It registers itself as CAP's own transports do.
    private sealed class Broker : ICapOptionsExtension, ITransport, IConsumerClientFactory
    {
        public BrokerAddress BrokerAddress => new("stand-in", null);

        public void AddServices(IServiceCollection services) => services
            .AddSingleton(new CapMessageQueueMakerService("stand-in"))
            .AddSingleton<ITransport, Broker>()
            .AddSingleton<IConsumerClientFactory, Broker>();

        public Task<OperateResult> SendAsync(TransportMessage message)
        {
            if (!brokerIsUp)
            {
                return Task.FromResult(OperateResult.Failed(new IOException("The broker is down.")));
            }
            Workload.Deliver(Encoding.UTF8.GetString(message.Body.Span));
            return Task.FromResult(OperateResult.Success);
        }

        public Task<IConsumerClient> CreateAsync(string groupName, byte groupConcurrent) =>
            throw new NotSupportedException();
    }
}
