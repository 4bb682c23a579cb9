using Microsoft.EntityFrameworkCore;
using Outbox;

namespace Registrations;

public class RegistrationsContext(DbContextOptions options) : DbContext(options)
{
    public DbSet<Conference> Conferences => Set<Conference>();
    public DbSet<Registration> Registrations => Set<Registration>();

    public override int SaveChanges(bool acceptAllChangesOnSuccess) =>
        this.SaveWithEvents(base.SaveChanges, acceptAllChangesOnSuccess);

    public override Task<int> SaveChangesAsync(
        bool acceptAllChangesOnSuccess, CancellationToken cancellationToken = default) =>
        this.SaveWithEventsAsync(base.SaveChangesAsync, acceptAllChangesOnSuccess, cancellationToken);

    protected override void OnConfiguring(DbContextOptionsBuilder optionsBuilder) =>
        optionsBuilder.UseSnakeCaseNamingConvention();

    protected override void OnModelCreating(ModelBuilder modelBuilder)
    {
        var registration = modelBuilder.Entity<Registration>();
        registration.HasOne<Conference>().WithMany().OnDelete(DeleteBehavior.Restrict);
        registration.HasIndex(r => new { r.ConferenceId, r.Email }).IsUnique();
        registration.Property(r => r.Status).HasConversion<string>();
    }
}
