using System.Diagnostics;

namespace PgOutbox;

// Rate-limits the logging of an error that repeats, and remembers it for the health check.
internal sealed class RepeatedError
{
    private static readonly TimeSpan Interval = TimeSpan.FromMinutes(1);

    private readonly Lock gate = new();
    private Exception? last;
    private long seenAt;
    private long loggedAt;

    // The last error, if it came within the interval.
    public Exception? Recent
    {
        get
        {
            lock (gate)
            {
                return Stopwatch.GetElapsedTime(seenAt) < Interval ? last : null;
            }
        }
    }

    // Records the error. It is worth logging if it differs from the last one, and otherwise once in the interval.
    public bool IsWorthLogging(Exception error)
    {
        lock (gate)
        {
            var isNews = error.Message != last?.Message || Stopwatch.GetElapsedTime(loggedAt) >= Interval;
            last = error;
            seenAt = Stopwatch.GetTimestamp();
            if (isNews)
            {
                loggedAt = seenAt;
            }
            return isNews;
        }
    }

    public void Forget()
    {
        lock (gate)
        {
            last = null;
        }
    }
}
