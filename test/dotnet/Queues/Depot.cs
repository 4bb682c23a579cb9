using Mediation;
using MediatR;

namespace Recipes.Queues;

public interface IDepot
{
    DbSet<Parcel> Parcels { get; }
}

// The application of the tests of queues. test/t/dotnet/queues.pl creates its tables.
public class Depot(DbContextOptions<Depot> options) : DbContext(options), IDepot
{
    public DbSet<Parcel> Parcels => Set<Parcel>();
}

// A parcel is the effect of a message. The members are virtual for lazy proxies.
public class Parcel : IAggregate, IHasDomainEvents
{
    private readonly Queue<INotification> domainEvents = new();

    public int Id { get; set; }
    public required string Test { get; set; }
    public required string Text { get; set; }
    public virtual Parcel? Parent { get; set; }

    string IAggregate.AggregateType => Test;

    public Queue<INotification> DomainEvents() => domainEvents;
}
