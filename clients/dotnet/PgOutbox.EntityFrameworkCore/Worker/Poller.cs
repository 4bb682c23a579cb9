using System.Diagnostics;

namespace PgOutbox;

// Tells a worker when to look for messages. No notification tells of a lapsed lease or of another process's retry, so
// the worker always polls: less often, the longer it is idle.
internal sealed class Poller(TimeSpan? pollInterval)
{
    private static readonly (double Least, double Most) PollMsWhileListening = (100, 2000);
    private static readonly (double Least, double Most) PollMsOtherwise = (5, 100);

    private readonly long createdAt = Stopwatch.GetTimestamp();
    private readonly Lock gate = new();
    private readonly SortedSet<TimeSpan> retries = [];
    private TaskCompletionSource woken = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private TimeSpan activeAt;
    private volatile string? channel;

    // The channel on which notifications arrive, or null. A message may have come unnoticed before a change.
    public string? Channel
    {
        get => channel;
        set
        {
            if (channel != value)
            {
                channel = value;
                Wake();
            }
        }
    }

    // Ends with the first Wake() since Reset().
    public Task Woken => woken.Task;

    private TimeSpan Now => Stopwatch.GetElapsedTime(createdAt);

    // The worker calls this before it looks, so that it misses nothing that happens meanwhile.
    public void Reset()
    {
        lock (gate)
        {
            if (woken.Task.IsCompleted)
            {
                woken = new(TaskCreationOptions.RunContinuationsAsynchronously);
            }
            while (retries.Count > 0 && retries.Min <= Now)
            {
                retries.Remove(retries.Min);
            }
        }
    }

    public void Wake()
    {
        lock (gate)
        {
            woken.TrySetResult();
        }
    }

    // Wakes now too, so that a sleeping worker shortens its sleep.
    public void WakeAfter(TimeSpan wait)
    {
        lock (gate)
        {
            retries.Add(Now + wait);
            woken.TrySetResult();
        }
    }

    // Call this when a message has come or ended.
    public void NoteActivity()
    {
        lock (gate)
        {
            activeAt = Now;
        }
    }

    public async Task SleepAsync(CancellationToken stopping) =>
        await Woken.WaitAsync(NextSleep(), stopping).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);

    private TimeSpan NextSleep()
    {
        lock (gate)
        {
            var (least, most) = channel is null ? PollMsOtherwise : PollMsWhileListening;
            var ms = pollInterval?.TotalMilliseconds ?? Math.Clamp((Now - activeAt).TotalMilliseconds / 4, least, most);
            if (retries.Count > 0)
            {
                ms = Math.Min(ms, (retries.Min - Now).TotalMilliseconds);
            }
            return TimeSpan.FromMilliseconds(Math.Clamp(Math.Ceiling(ms), 1, int.MaxValue));
        }
    }
}
