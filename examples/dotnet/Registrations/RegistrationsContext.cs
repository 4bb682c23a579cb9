using Microsoft.EntityFrameworkCore;

namespace Registrations;

public class RegistrationsContext(DbContextOptions options) : DbContext(options)
{
    public DbSet<Conference> Conferences => Set<Conference>();
    public DbSet<Registration> Registrations => Set<Registration>();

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
