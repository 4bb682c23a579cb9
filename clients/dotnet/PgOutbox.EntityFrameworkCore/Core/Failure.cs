using System.Text;

namespace PgOutbox;

// A failed attempt, in a form that the log and the database accept whatever the handler has thrown.
internal sealed class Failure
{
    // give_back() keeps no more text, and refuses a longer wait.
    private const int LongestText = 1000;
    private static readonly TimeSpan LongestWait = TimeSpan.FromDays(360);

    public Failure(Exception error)
    {
        try
        {
            (Error, Reason, Text) = (error, $"{error.Message}", Storable(error.ToString()));
        }
        catch (Exception)
        {
            Error = new InvalidOperationException($"The handler has thrown a {error.GetType()} without readable text.");
            (Reason, Text) = (Error.Message, Error.Message);
        }
        // Task.Wait() and Parallel.For() wrap what they throw.
        var cause = error is AggregateException { InnerExceptions: [var only] } ? only : error;
        Type = cause.GetType().FullName;
        Parks = cause is ParkException;
        if (cause is RetryAfterException retry)
        {
            RetryAfter = TimeSpan.FromTicks(Math.Clamp(retry.Delay.Ticks, 0, LongestWait.Ticks));
        }
    }

    public Exception Error { get; }

    public string Reason { get; }

    public string Text { get; }

    public string? Type { get; }

    public bool Parks { get; }

    public TimeSpan? RetryAfter { get; }

    // PostgreSQL refuses NUL. Npgsql refuses a lone surrogate, which the way through UTF-8 replaces.
    private static string Storable(string text) => Encoding.UTF8
        .GetString(Encoding.UTF8.GetBytes(text[..Math.Min(text.Length, LongestText)]))
        .Replace('\0', '\uFFFD');
}
