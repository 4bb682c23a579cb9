using System.Diagnostics;
using System.Globalization;
using Microsoft.EntityFrameworkCore;
using Outbox;
using PgOutbox;

namespace Contract;

#if RELEASE_1_6_0
internal sealed class Handler(Setup setup, DbContextOptions<Store> options) : IQueueHandler<Store>
{
    public Task HandleAsync(Store db, QueueMessage message, CancellationToken cancellationToken) =>
        message.Type == "run"
            ? new Run(setup, options, db, message, cancellationToken).AttemptAsync(message.Read<Script>())
            : throw new InvalidOperationException("The event type is unknown.");
}
#else
internal sealed class Handler(Setup setup, DbContextOptions<Store> options) : IQueueHandler<Store, Script>
{
    public Task HandleAsync(Store db, Script payload, QueueMessage message, CancellationToken cancellationToken) =>
        new Run(setup, options, db, message, cancellationToken).AttemptAsync(payload);
}

internal sealed class ParcelHandler(Setup setup, DbContextOptions<Store> options) : IQueueHandler<Store, ParcelScript>
{
    public Task HandleAsync(
        Store db, ParcelScript payload, QueueMessage message, CancellationToken cancellationToken) =>
        new Run(setup, options, db, message, cancellationToken).AttemptAsync(payload);
}

internal sealed class BatchHandler(Setup setup, DbContextOptions<Store> options) : IQueueBatchHandler<Store, Script>
{
    public async Task HandleAsync(
        Store db, IReadOnlyList<QueueBatchItem<Script>> batch, CancellationToken cancellationToken)
    {
        Output.Print(new { batch = batch.Select(item => item.Message.Id) });
        foreach (var (script, message) in batch)
        {
            await new Run(setup, options, db, message, cancellationToken).AttemptAsync(script);
        }
    }
}
#endif

// Does the steps of one attempt. Rows and events go through EF Core, and SQL goes around it, as with Dapper.
internal sealed class Run(
    Setup setup, DbContextOptions<Store> options, Store db, QueueMessage message, CancellationToken cancellation)
{
    private Script payload = new([]);

    public async Task AttemptAsync(Script script)
    {
        payload = script;
        if (script is ParcelScript)
        {
            await WriteAsync("p");
        }
        await ListAsync(script.Attempts[Math.Min(message.Attempt, script.Attempts.Length) - 1]);
    }

    private static async Task Quietly(Task task) => await task.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);

    private async Task ListAsync(Step[]? steps)
    {
        foreach (var step in steps!)
        {
            await DoAsync(step);
        }
    }

    private async Task DoAsync(Step step) => await (step.Do switch
    {
        "write" => WriteAsync(step.Text),
        "add" => Do(() => Add(step.Text)),
        "sql" => SqlAsync(step.Text),
        "commit" => db.Database.CommitTransactionAsync(),
        "rollback" => db.Database.RollbackTransactionAsync(),
        "repository" => RepositoryAsync(step.Steps),
        "reconnect" => db.Database.GetDbConnection().OpenAsync(),
        "enqueue" => EnqueueAsync(db, step.Text),
        "enqueue_outside" => EnqueueOutsideAsync(step.Text),
        "try" => TryAsync(step.Steps),
        "list" => ListAsync(step.Steps),
        "all" => AllAsync(step.Steps),
        "detach" => Do(() => _ = Quietly(ListAsync(step.Steps))),
        "wait" => WaitAsync(step.Text),
        "hang" => Task.Delay(Timeout.Infinite),
        "await_cancel" => AwaitCancelAsync(),
        "fail" => throw new FormatException(step.Text.Replace("<nul>", "\0").Replace("<surrogate>", "\ud800")),
        "fail_oddly" => throw new OddException(),
#if !RELEASE_1_6_0
        "retry_after" => throw new RetryAfterException(
            TimeSpan.FromMilliseconds(int.Parse(step.Text, CultureInfo.InvariantCulture))),
        "park" => throw new ParkException(step.Text),
#endif
#if !RELEASE_1_6_0 && !RELEASE_1_7_0
        "snooze" => throw new SnoozeException(
            TimeSpan.FromMilliseconds(long.Parse(step.Text, CultureInfo.InvariantCulture))),
        "derive" => DeriveAsync(step.Text),
#endif
        "unless" => File.Exists(Path.Combine(setup.Gates, step.Text)) ? Task.CompletedTask : ListAsync(step.Steps),
        "wrap" => WrapAsync(step.Steps, error => new InvalidOperationException("wrapped", error)),
        "group" => WrapAsync(step.Steps, error => new AggregateException(error)),
        "spoil" => Do(() => Array.Fill(payload.Attempts, [])),
        "child" => ChildAsync(),
        "note" => Do(() => Note(step.Text)),
        "exit" => Do(Process.GetCurrentProcess().Kill),
        _ => throw new NotSupportedException($"The step \"{step.Do}\" is unknown."),
    });

    private static Task Do(Action action)
    {
        action();
        return Task.CompletedTask;
    }

    // Process.Kill() would send SIGKILL.
    private static async Task ChildAsync()
    {
        using var child = Process.Start("sleep", "600");
        using var kill = Process.Start("sh", ["-c", $"kill -TERM {child.Id}"]);
        await Task.WhenAll(child.WaitForExitAsync(), kill.WaitForExitAsync());
    }

    private async Task WrapAsync(Step[]? steps, Func<Exception, Exception> wrap)
    {
        try
        {
            await ListAsync(steps);
        }
        catch (Exception error)
        {
            throw wrap(error);
        }
    }

    private void Add(string name) =>
        db.Add(new Effect(setup.Queue, message.AggregateId, message.Id, message.Attempt, name));

    private void Note(string note) => Output.Print(new { note, @event = message.Id, attempt = message.Attempt });

    private async Task WriteAsync(string name)
    {
        Add(name);
        await db.SaveChangesAsync();
    }

    private async Task SqlAsync(string text)
    {
        await using var command = db.Database.GetDbConnection().CreateCommand();
        command.CommandText = text;
        // A case may hold a lock for longer than the default of 30 seconds.
        command.CommandTimeout = 0;
        await command.ExecuteNonQueryAsync();
    }

    private async Task RepositoryAsync(Step[]? steps)
    {
        await using var transaction = await db.Database.BeginTransactionAsync();
        await ListAsync(steps);
        await transaction.CommitAsync();
    }

    private Task<int> EnqueueAsync(Store store, string type) =>
        store.SaveChangesWithEventAsync("invoice", message.AggregateId, type, new { });

#if !RELEASE_1_6_0 && !RELEASE_1_7_0
    private Task<int> DeriveAsync(string label) =>
        db.SaveChangesWithEventAndOptionsAsync("invoice", message.AggregateId, label, new { }, new()
        {
            Id = message.DeriveId(label),
            IgnoreDuplicate = true,
            NotBefore = new(2100, 1, 1, 0, 0, 0, TimeSpan.Zero),
            OccurredAt = new(2000, 1, 1, 2, 0, 0, TimeSpan.FromHours(2)),
            Subject = "outbox.derived",
            Priority = 5,
            AggregateVersion = 7,
            ContentType = "application/x+json",
            DataSchema = "urn:derived",
            Headers = new Dictionary<string, string> { ["a"] = "b" },
        });
#endif

    private async Task EnqueueOutsideAsync(string type)
    {
        await using var other = new Store(options);
        await EnqueueAsync(other, type);
    }

    private async Task TryAsync(Step[]? steps)
    {
        foreach (var step in steps!)
        {
            await Quietly(DoAsync(step));
        }
    }

    // Task.WhenAll() would wait for the other branches after an error.
    private async Task AllAsync(Step[]? steps)
    {
        await foreach (var branch in Task.WhenEach(steps!.Select(DoAsync).ToList()))
        {
            await branch;
        }
    }

    private async Task WaitAsync(string gate)
    {
        while (!File.Exists(Path.Combine(setup.Gates, gate)))
        {
            await Task.Delay(50);
        }
    }

    private async Task AwaitCancelAsync()
    {
        await Quietly(Task.Delay(Timeout.Infinite, cancellation));
        Note("cancelled");
        cancellation.ThrowIfCancellationRequested();
    }

    private sealed class OddException : Exception
    {
        public override string Message => throw new NotSupportedException();
    }
}
