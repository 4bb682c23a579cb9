using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;

namespace PgOutbox;

// The loop of one queue. It receives only as many messages as it can begin at once, so none waits for a slow handler.
internal sealed class QueueWorker(QueueDefinition queue, IServiceScopeFactory scopes, Listeners listeners, QueueLog log)
{
    private static readonly TimeSpan LongestPause = TimeSpan.FromMilliseconds(10);

    private readonly Alarm alarm = new(queue.Options.PollInterval);
    private readonly RepeatedError receiveError = new();
    private volatile QueueDispatcher? dispatcher;
    private volatile bool isReceiving;
    private int running;

    public string Name => queue.Name;

    public HealthCheckResult Health =>
        !isReceiving ? HealthCheckResult.Unhealthy(receiveError.Recent?.Message ?? "The worker is not running.")
        : dispatcher?.RecentBeginError is { } error
            ? HealthCheckResult.Degraded($"A handler could not begin: {error.Message}")
        : HealthCheckResult.Healthy();

    // Returns after "stopping", when the running handlers have ended. "aborting" gives up on them.
    public async Task RunAsync(CancellationToken stopping, CancellationToken aborting)
    {
        await using var loop = new LoopConnection(queue, scopes);
        var receiver = new QueueReceiver(queue, loop, log);
        dispatcher = new QueueDispatcher(queue, scopes, receiver, log, alarm);
        Task? listening = null;
        while (await FreePlacesAsync(least: 1) is var places && !stopping.IsCancellationRequested)
        {
            if (await ReceiveAsync(receiver, places, stopping) is not { } deliveries)
            {
                continue;
            }
            List<Task> handlers = [];
            foreach (var delivery in deliveries)
            {
                Interlocked.Increment(ref running);
                handlers.Add(Task.Run(() => HandleAsync(delivery, stopping, aborting), CancellationToken.None));
            }
            if (queue.Options.Listen)
            {
                // By now the queue is known to exist.
                listening ??= listeners.KeepListeningAsync(queue, loop, alarm, log, stopping);
            }
            if (deliveries.Count == 0)
            {
                await alarm.SleepAsync(stopping);
            }
            // A batch and a retry come alone, however many messages are due.
            else if (!queue.HasBatches && deliveries[0].Messages[0].Attempt == 1)
            {
                await PauseAsync(handlers, hasBacklog: deliveries.Count == places);
            }
        }
        isReceiving = false;
        await FreePlacesAsync(least: queue.Options.Concurrency);
    }

    // Waits for free places, and returns their number. It resets the alarm.
    private async ValueTask<int> FreePlacesAsync(int least)
    {
        while (true)
        {
            alarm.Reset();
            var free = queue.Options.Concurrency - Volatile.Read(ref running);
            if (free >= least)
            {
                return free;
            }
            await alarm.Rung;
        }
    }

    // A call of receive() costs about as much as a message. So the next one waits a moment until it is worth that:
    // with a backlog until half of the places are free, and otherwise until something has happened.
    // The end of the last call's handlers ends the pause too, because slow ones may hold most places.
    private async Task PauseAsync(List<Task> handlers, bool hasBacklog)
    {
        Task over = Task.WhenAny(Task.Delay(LongestPause), Task.WhenAll(handlers));
        while (await Task.WhenAny(alarm.Rung, over) != over && hasBacklog)
        {
            alarm.Reset();
            if (Volatile.Read(ref running) <= queue.Options.Concurrency / 2)
            {
                return;
            }
        }
    }

    // After a failure, it pauses and returns null. Even a missing queue may be only a migration that is late.
    private async Task<List<Delivery>?> ReceiveAsync(QueueReceiver receiver, int places, CancellationToken stopping)
    {
        try
        {
            var deliveries = await receiver.ReceiveAsync(places, stopping);
            if (!isReceiving)
            {
                log.Receiving(queue.Options.Concurrency);
                receiveError.Forget();
                isReceiving = true;
            }
            return deliveries;
        }
        catch (Exception) when (stopping.IsCancellationRequested)
        {
            return null;
        }
        catch (Exception error)
        {
            if (receiveError.IsWorthLogging(error))
            {
                log.CannotReceive(error);
            }
            isReceiving = false;
            await Task.Delay(QueueDispatcher.PauseAfterTrouble, stopping)
                .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            return null;
        }
    }

    private async Task HandleAsync(Delivery delivery, CancellationToken stopping, CancellationToken aborting)
    {
        alarm.NoteActivity();
        try
        {
            await dispatcher!.HandleAsync(delivery, stopping, aborting);
        }
        finally
        {
            // The next message of the aggregate may be due now.
            Interlocked.Decrement(ref running);
            alarm.NoteActivity();
            alarm.Ring();
        }
    }
}
