using Microsoft.EntityFrameworkCore;

// The floor of a queue: the same context and work for each event, but the events are in memory.
internal sealed class InboxAlone(IServiceScopeFactory scopes, int handlers) : BackgroundService
{
    protected override Task ExecuteAsync(CancellationToken stoppingToken) =>
        Task.WhenAll(Enumerable.Range(0, handlers).Select(HandleShareAsync));

    // As in a queue, the events of an aggregate stay in order.
    private async Task HandleShareAsync(int share)
    {
        await using var scope = scopes.CreateAsyncScope();
        var events = await scope.ServiceProvider.GetRequiredService<Shop>().Database.SqlQuery<StoredEvent>($"""
            SELECT event_id AS "Id", n AS "Total" FROM events WHERE aggregate % {handlers} = {share} ORDER BY n
            """).ToListAsync();
        foreach (var stored in events)
        {
            await HandleAsync(stored);
        }
    }

    private async Task HandleAsync(StoredEvent stored)
    {
        await using var scope = scopes.CreateAsyncScope();
        var db = scope.ServiceProvider.GetRequiredService<Shop>();
        await using var transaction = await db.Database.BeginTransactionAsync();
        var accept = db.Database.SqlQuery<bool>($"SELECT outbox.inbox_accept('bench', {stored.Id})");
        if (await accept.ToListAsync() is [true])
        {
            await db.ApplyAsync(new Order(stored.Total));
            await db.SaveChangesAsync();
        }
        await transaction.CommitAsync();
    }
}

internal sealed record StoredEvent(Guid Id, int Total);
