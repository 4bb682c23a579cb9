using System.Diagnostics;
using Microsoft.EntityFrameworkCore;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Npgsql;

namespace Shop;

public sealed record OrderChanged(int OrderId, int Number, string Note = Workload.Note);

public sealed record SaleStarted(string Note = Workload.Note);

public sealed record ShipOrder(int OrderId, int Number);

// What all applications do. The events of an order are numbered from 1 without gaps, and a rollback's are reused.
internal static class Workload
{
    public const string Note = "Müller \0 \\u0000";

    public static string Database { get; } = Environment.GetEnvironmentVariable("TEST_DATABASE")!;

    // Two writers call change(order, commits) for the same two orders. Each rolls one of three changes back.
    public static Task Write(Func<int, bool, Task> change)
    {
        return Task.WhenAll(Task.Run(Writer), Task.Run(Writer));

        async Task Writer()
        {
            for (var round = 1; round <= 3; round++)
            {
                await change(1, round != 2);
                await change(2, round != 2);
            }
        }
    }

    // Locks the order, and returns its next three events and a command.
    public static async Task<object[]> Change(DbContext db, int order)
    {
        var numbers = await db.Database
            .SqlQuery<int>($"UPDATE counters SET number = number + 3 WHERE id = {order} RETURNING number")
            .ToListAsync();
        var last = numbers.Single();
        return [.. Enumerable.Range(last - 2, 3).Select(n => new OrderChanged(order, n)), new ShipOrder(order, last)];
    }

    public static void Deliver(string json) => Console.WriteLine($"broker: {json}");

    public static HostApplicationBuilder NewHost()
    {
        var builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Logging.SetMinimumLevel(LogLevel.Warning);
        builder.Logging.AddConsole(console => console.LogToStandardErrorThreshold = LogLevel.Trace);
        return builder;
    }

    public static async Task WaitUntil(string condition)
    {
        await using var source = NpgsqlDataSource.Create(Database);
        await using var command = source.CreateCommand($"SELECT {condition}");
        var clock = Stopwatch.StartNew();
        while (await command.ExecuteScalarAsync() is not true)
        {
            if (clock.Elapsed > TimeSpan.FromMinutes(2))
            {
                throw new TimeoutException($"waited in vain for {condition}");
            }
            await Task.Delay(50);
        }
    }
}
