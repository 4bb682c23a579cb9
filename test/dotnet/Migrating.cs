using DbUp;
using DbUp.Builder;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.EntityFrameworkCore.Metadata;
using Microsoft.EntityFrameworkCore.Migrations;
using Microsoft.EntityFrameworkCore.Storage;
using Npgsql;
using Registrations;

namespace Recipes;

// What docs/schema-migrations.md says of EF Core and DbUp. Each test has a new database.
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
    public async Task AnIdempotentScriptCannotSelect()
    {
        await using var db = new WithSelect(await NewDatabase("postgres"));

        var error = await Assert.ThrowsAsync<PostgresException>(() => RunScriptTwice(db));

        Assert.Equal(PostgresErrorCodes.SyntaxError, error.SqlState);
    }

    [Theory, InlineData("extension"), InlineData("kit")]
    public async Task AGeneratedMigrationKeepsAnUnpublishedEvent(string edition)
    {
        var options = await NewDatabase(edition == "kit" ? "owner" : "postgres");
        await using DbContext installer = edition == "kit" ? new WithKit(options) : new WithExtension(options);
        await using var db = new RegistrationsContext(options);
        await using var next = new WithVenues(options);
        await installer.Database.MigrateAsync();
        await db.Database.MigrateAsync();
        await StopPublishing(db, edition);
        db.Add(new Conference("pgconf", 250));
        await db.SaveChangesAsync();

        await next.GetService<IMigrationCommandExecutor>()
            .ExecuteNonQueryAsync(GenerateMigration(db, next), next.GetService<IRelationalConnection>());

        await Run(next, "UPDATE conferences SET venue = 'Riga'");
        Assert.Equal(["conference.created", "conference.updated"], await PendingEventTypes(next));
    }

    [Theory, InlineData("extension"), InlineData("kit")]
    public async Task DbUpKeepsAnUnpublishedEvent(string edition)
    {
        await using var db = new DbContext(await NewDatabase(edition == "kit" ? "owner" : "postgres"));
        Assert.Null(FirstScripts(db, edition).WithVariablesDisabled().Build().PerformUpgrade().Error);
        await StopPublishing(db, edition);
        await Run(db, "INSERT INTO orders VALUES (1)");

        var next = FirstScripts(db, edition).WithScript("4_note", "ALTER TABLE orders ADD note text;");
        Assert.Null(next.WithVariablesDisabled().Build().PerformUpgrade().Error);

        await Run(db, "UPDATE orders SET note = 'urgent'");
        Assert.Equal(["order.created", "order.updated"], await PendingEventTypes(db));
    }

    [Fact]
    public async Task DbUpTakesTheKitsQuotesForVariables()
    {
        await using var db = new DbContext(await NewDatabase("owner"));

        var result = FirstScripts(db, "kit").Build().PerformUpgrade();

        Assert.Equal("Variable kit has no value defined", result.Error?.Message);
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

    // The kit has no sidecar here.
    private static Task StopPublishing(DbContext db, string edition) =>
        edition == "kit" ? Task.CompletedTask : Run(db, "SELECT outbox.disarm('a test')");

    private static UpgradeEngineBuilder FirstScripts(DbContext db, string edition) => DeployChanges.To
        .PostgresqlDatabase(db.Database.GetConnectionString()!)
        .WithScript("1_outbox", edition == "kit" ? InstallKit.Sql : InstallExtension.Sql)
        .WithScript("2_orders", "CREATE TABLE orders (id integer PRIMARY KEY);")
        .WithScript("3_capture", "DO $$ BEGIN PERFORM outbox.capture('orders', 'order'); END $$;");

    // "dotnet ef migrations add" makes this comparison of the last migration's snapshot with the new model.
    private static IReadOnlyList<MigrationCommand> GenerateMigration(DbContext last, DbContext next)
    {
        var snapshot = last.GetService<IMigrationsAssembly>().ModelSnapshot!.Model;
        var before = last.GetService<IModelRuntimeInitializer>().Initialize(snapshot);
        var after = next.GetService<IDesignTimeModel>().Model;
        var operations = next.GetService<IMigrationsModelDiffer>()
            .GetDifferences(before.GetRelationalModel(), after.GetRelationalModel());
        return next.GetService<IMigrationsSqlGenerator>().Generate(operations, after);
    }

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

    private static Task<List<string>> PendingEventTypes(DbContext db) => db.Database
        .SqlQuery<string>($"SELECT event_type FROM outbox.events WHERE publish_state = 'pending' ORDER BY position")
        .ToListAsync();
}

public sealed class WithVenues(DbContextOptions options) : RegistrationsContext(options)
{
    protected override void OnModelCreating(ModelBuilder modelBuilder)
    {
        base.OnModelCreating(modelBuilder);
        modelBuilder.Entity<Conference>().Property<string?>("Venue");
    }
}

public sealed class WithSelect(DbContextOptions options) : DbContext(options);

public sealed class WithKit(DbContextOptions options) : DbContext(options);

public sealed class WithExtension(DbContextOptions options) : DbContext(options);

[DbContext(typeof(WithKit)), Migration("20260101000000_InstallKit")]
public sealed class InstallKit : Migration
{
    internal static string Sql => File.ReadAllText(Edition.Setting("TEST_KIT"));

    protected override void Up(MigrationBuilder migrationBuilder) => migrationBuilder.Sql(Sql);
}

[DbContext(typeof(WithExtension)), Migration("20260101000000_InstallExtension")]
public sealed class InstallExtension : Migration
{
    internal const string Sql = "CREATE EXTENSION IF NOT EXISTS outbox;";

    protected override void Up(MigrationBuilder migrationBuilder) => migrationBuilder.Sql(Sql);
}

[DbContext(typeof(WithSelect)), Migration("20260101000000_GrantWithSelect")]
public sealed class GrantWithSelect : Migration
{
    protected override void Up(MigrationBuilder migrationBuilder) =>
        migrationBuilder.Sql($"{InstallExtension.Sql} SELECT outbox.grant_producer('owner');");
}
