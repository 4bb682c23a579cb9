using System.ComponentModel.DataAnnotations;
using Microsoft.AspNetCore.Identity.EntityFrameworkCore;

namespace Recipes;

// An application whose context already has a base class. Its tables sort after "events", and its keys are generated.
public sealed class Shop(DbContextOptions options) : IdentityDbContext(options)
{
    public DbSet<Order> Orders => Set<Order>();
    public DbSet<Coupon> Coupons => Set<Coupon>();
    public DbSet<Seat> Seats => Set<Seat>();
    public DbSet<Effect> Effects => Set<Effect>();
    public DbSet<Talk> Talks => Set<Talk>("talks");
    public DbSet<Talk> Copies => Set<Talk>("copies");

    protected override void OnModelCreating(ModelBuilder builder)
    {
        base.OnModelCreating(builder);
        builder.SharedTypeEntity<Talk>("talks").ToTable("talks");
        builder.SharedTypeEntity<Talk>("copies").ToTable("copies");
        builder.Entity<Seat>().Property(seat => seat.Hall).HasConversion(hall => hall.Name, name => new Hall(name));
    }
}

[Index(nameof(Code), IsUnique = true)]
public sealed class Order : IAggregate
{
    public int Id { get; set; }
    public required string AggregateType { get; set; }
    public string? Code { get; set; }
    public int Total { get; set; }

    [ConcurrencyCheck]
    public int Version { get; set; }
}

public sealed class Coupon : IAggregate
{
    public Coupon(string aggregateType)
    {
        AggregateType = aggregateType;
        this.Raise("issued", 0);
    }

    public int Id { get; set; }
    public string AggregateType { get; set; }
}

public sealed record Hall(string Name);

[PrimaryKey(nameof(Hall), nameof(Day), nameof(Tag))]
public sealed record Seat(Hall Hall, DateOnly Day, byte[] Tag);

public sealed record Effect(string Consumer, string Text)
{
    public int Id { get; init; }
}

public sealed record Talk(
    int Id, DateTime StartsAt, DateTimeOffset BookedAt, DateOnly Day, TimeSpan Length, byte[]? Slides);
