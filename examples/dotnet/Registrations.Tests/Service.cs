using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Mvc.Testing;
using Microsoft.EntityFrameworkCore;
using Respawn;

namespace Registrations.Tests;

// The service on a real PostgreSQL, without NATS. ../README.md says how to prepare the database.
public sealed class Service : WebApplicationFactory<Program>
{
    // Migrates and empties the database, and adds one conference.
    public static async Task ResetAsync()
    {
        await using var db = ConnectAsOwner();
        await db.Database.MigrateAsync();
        await db.Database.OpenConnectionAsync();
        var connection = db.Database.GetDbConnection();

        var respawner = await Respawner.CreateAsync(connection, new RespawnerOptions
        {
            SchemasToExclude = ["outbox"],
            TablesToIgnore = ["__EFMigrationsHistory"],
            // A captured table refuses TRUNCATE.
            FormatDeleteStatement = table => $"DELETE FROM {table.GetFullName('"')};",
        });
        await respawner.ResetAsync(connection);
        await db.Database.ExecuteSqlAsync($"SELECT outbox.reset()");

        db.Conferences.Add(new Conference("pgconf", 250));
        await db.SaveChangesAsync();
    }

    public static async Task<List<T>> QueryAsync<T>(FormattableString sql)
    {
        await using var db = ConnectAsOwner();
        return await db.Database.SqlQuery<T>(sql).ToListAsync();
    }

    protected override void ConfigureWebHost(IWebHostBuilder builder) =>
        builder.UseSetting("ConnectionStrings:Registrations", ConnectionString("TEST_SERVICE"));

    private static RegistrationsContext ConnectAsOwner() =>
        new(new DbContextOptionsBuilder().UseNpgsql(ConnectionString("TEST_OWNER")).Options);

    private static string ConnectionString(string variable) => Environment.GetEnvironmentVariable(variable)
        ?? throw new InvalidOperationException($"Set {variable} to a connection string for a test database.");
}
