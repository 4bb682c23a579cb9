using System.Diagnostics;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;

namespace PgOutbox;

// The loop of one queue. It receives only as many messages as it can begin at once, so none waits for a slow handler.
internal sealed class QueueWorker(QueueDefinition queue, IServiceScopeFactory scopes, QueueLog log)
{
    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(50);
    private static readonly TimeSpan PauseAfterTrouble = TimeSpan.FromSeconds(1);

    private readonly RepeatedError receiveError = new();
    private readonly RepeatedError beginError = new();
    private readonly RepeatedError giveBackError = new();
    private volatile bool isReceiving;

    public string Name => queue.Name;

    public HealthCheckResult Health =>
        !isReceiving ? HealthCheckResult.Unhealthy(receiveError.Recent?.Message ?? "The worker is not running.")
        : beginError.Recent is { } error ? HealthCheckResult.Degraded($"A handler could not begin: {error.Message}")
        : HealthCheckResult.Healthy();

    // Returns after "stopping", when the running handlers have ended. "aborting" gives up on them.
    public async Task RunAsync(CancellationToken stopping, CancellationToken aborting)
    {
        await using var loop = new LoopConnection(queue, scopes);
        var receiver = new QueueReceiver(queue, loop, log);
        List<Task> running = [];
        while (!stopping.IsCancellationRequested)
        {
            running.RemoveAll(handler => handler.IsCompleted);
            if (running.Count == queue.Options.Concurrency)
            {
                await Task.WhenAny(running);
                continue;
            }
            var messages = await ReceiveAsync(receiver, queue.Options.Concurrency - running.Count, stopping);
            foreach (var message in messages)
            {
                running.Add(Task.Run(
                    () => HandleAsync(loop, receiver, message, stopping, aborting), CancellationToken.None));
            }
            if (messages.Count == 0)
            {
                // A handler that ends may have made the next message of its aggregate due.
                await Task.WhenAny([.. running, Task.Delay(PollInterval, stopping)]);
            }
        }
        isReceiving = false;
        await Task.WhenAll(running);
    }

    // After a failure, it pauses and returns no messages. Even a missing queue may be only a migration that is late.
    private async Task<List<QueueMessage>> ReceiveAsync(QueueReceiver receiver, int wanted, CancellationToken stopping)
    {
        try
        {
            var messages = await receiver.ReceiveAsync(wanted, stopping);
            if (!isReceiving)
            {
                log.Receiving(queue.Options.Concurrency);
                receiveError.Forget();
                isReceiving = true;
            }
            return messages;
        }
        catch (Exception) when (stopping.IsCancellationRequested)
        {
            return [];
        }
        catch (Exception error)
        {
            if (receiveError.IsWorthLogging(error))
            {
                log.CannotReceive(error);
            }
            isReceiving = false;
            await Task.Delay(PauseAfterTrouble, stopping).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            return [];
        }
    }

    private async Task HandleAsync(
        LoopConnection loop, QueueReceiver receiver, QueueMessage message,
        CancellationToken stopping, CancellationToken aborting)
    {
        using var telemetry = new QueueTelemetry(queue.Name, message);
        // A message that waits for a connection must be given back before its lease ends, or it loses an attempt.
        using var beginning = CancellationTokenSource.CreateLinkedTokenSource(stopping);
        beginning.CancelAfter(QueueReceiver.Lease / 2);
        var attempt = new QueueAttempt(queue, loop, log, message);
        try
        {
            var wasThere = await attempt.RunAsync(scopes, beginning.Token, aborting);
            if (wasThere)
            {
                telemetry.Record(failure: null);
            }
            log.Ended(message, wasThere);
        }
        catch (Exception error) when (attempt.HasBegun && !attempt.IsStopped)
        {
            var failure = new Failure(error);
            telemetry.Record(failure);
            log.Failed(message, failure);
            await GiveBackAsync(message, () => receiver.GiveBackAsync(message, failure), stopping);
        }
        catch (Exception) when (attempt.IsStopped || stopping.IsCancellationRequested)
        {
            await GiveBackAsync(message, () => receiver.GiveBackUntriedAsync(message), stopping);
        }
        catch (Exception error)
        {
            var cause = error is OperationCanceledException
                ? new TimeoutException("The wait ran out. The pool may be too small, or handlers block threads.", error)
                : new Failure(error).Error;
            if (beginError.IsWorthLogging(cause))
            {
                log.CannotBegin(cause);
            }
            await GiveBackAsync(message, () => receiver.GiveBackUntriedAsync(message, PauseAfterTrouble), stopping);
        }
    }

    // Returns after two tries, because the first may only find that the kept connection is dead. Further tries hold no
    // place. They end with the length of a lease, by when the message has returned by itself.
    private async Task GiveBackAsync(QueueMessage message, Func<Task> giveBack, CancellationToken stopping)
    {
        if (await TryAsync(giveBack) is null || await TryAsync(giveBack) is not { } error)
        {
            return;
        }
        _ = KeepTryingAsync();
        if (giveBackError.IsWorthLogging(error))
        {
            log.CannotGiveBack(message, error);
        }

        async Task KeepTryingAsync()
        {
            var clock = Stopwatch.StartNew();
            do
            {
                await Task.Delay(PauseAfterTrouble, stopping).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            }
            while (await TryAsync(giveBack) is not null
                && clock.Elapsed < QueueReceiver.Lease
                && !stopping.IsCancellationRequested);
        }
    }

    private static async Task<Exception?> TryAsync(Func<Task> action)
    {
        try
        {
            await action();
            return null;
        }
        catch (Exception error)
        {
            return error;
        }
    }
}
