namespace PgOutbox;

/// <summary>
/// A handler throws this to choose the wait before the next attempt. The attempt counts as failed. It may be the cause
/// of another exception.
/// </summary>
/// <param name="delay">The wait. The queue limits it to 360 days.</param>
/// <param name="message">The reason, for the log and the message's last error.</param>
/// <param name="innerException">The cause.</param>
public sealed class RetryAfterException(TimeSpan delay, string? message = null, Exception? innerException = null)
    : Exception(message ?? $"The handler asks for a retry after {delay}.", innerException)
{
    /// <summary>The wait before the next attempt.</summary>
    public TimeSpan Delay { get; } = delay;
}
