using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Migrations;
using Npgsql;
using Registrations;

namespace Recipes;

// The manual's ways to install either edition, and to capture a table, with EF Core. Each test has a new database.
public sealed class Migrating
{
    [Theory, InlineData("extension"), InlineData("kit")]
    public async Task AnIdempotentScriptCapturesATable(string edition)
    {
        var options = await NewDatabase(edition == "kit" ? "owner" : "postgres");
        await using DbContext installer = edition == "kit" ? new WithKit(options) : new WithExtension(options);
        await using var db = new RegistrationsContext(options);

        await RunScriptTwice(installer);
        await RunScriptTwice(db);
        db.Add(new Conference("pgconf", 250));
        await db.SaveChangesAsync();

        Assert.Equal(["conference.created"], await EventTypes(db));
    }

    [Fact]
    public async Task AMigrationInstallsTheKit()
    {
        await using var db = new WithKit(await NewDatabase("owner"));

        await db.Database.MigrateAsync();

        await db.Database.ExecuteSqlAsync($"SELECT outbox.enqueue('order', 1, 'placed', '1')");
        Assert.Equal(["placed"], await EventTypes(db));
    }

    [Fact]
    public async Task TheKitFollowsEnsureCreated()
    {
        await using var db = new RegistrationsContext(await NewDatabase("owner"));

        await db.Database.EnsureCreatedAsync();
        await Run(db, await File.ReadAllTextAsync(Edition.Setting("TEST_KIT")));

        db.AddEvent(db.Add(new Conference("pgconf", 250)).Entity, "conference", "announced", 0);
        await db.SaveChangesAsync();
        Assert.Equal(["announced"], await EventTypes(db));
    }

    private static async Task<DbContextOptions> NewDatabase(string role)
    {
        var name = $"d{Guid.NewGuid():N}";
        await using var server = new DbContext(Options("postgres", "postgres"));
        await Run(server, $"CREATE DATABASE {name} OWNER owner");
        return Options(name, role);
    }

    private static DbContextOptions Options(string database, string role) => new DbContextOptionsBuilder()
        .UseNpgsql(Edition.ConnectionString(database, role))
        .UseSnakeCaseNamingConvention()
        .UseOutbox()
        .Options;

    // This is the script that "dotnet ef migrations script --idempotent" prints.
    private static async Task RunScriptTwice(DbContext db)
    {
        var script = db.GetService<IMigrator>().GenerateScript(options: MigrationsSqlGenerationOptions.Idempotent);
        await Run(db, script);
        await Run(db, script);
    }

    private static async Task Run(DbContext db, string sql)
    {
        await using var source = NpgsqlDataSource.Create(db.Database.GetConnectionString()!);
        await using var command = source.CreateCommand(sql);
        await command.ExecuteNonQueryAsync();
    }

    private static Task<List<string>> EventTypes(DbContext db) =>
        db.Database.SqlQuery<string>($"SELECT event_type FROM outbox.events").ToListAsync();
}

public sealed class WithKit(DbContextOptions options) : DbContext(options);

public sealed class WithExtension(DbContextOptions options) : DbContext(options);

[DbContext(typeof(WithKit)), Migration("20260101000000_InstallKit")]
public sealed class InstallKit : Migration
{
    protected override void Up(MigrationBuilder migrationBuilder) =>
        migrationBuilder.Sql(File.ReadAllText(Edition.Setting("TEST_KIT")));
}

[DbContext(typeof(WithExtension)), Migration("20260101000000_InstallExtension")]
public sealed class InstallExtension : Migration
{
    protected override void Up(MigrationBuilder migrationBuilder) => migrationBuilder.Sql("CREATE EXTENSION outbox;");
}
