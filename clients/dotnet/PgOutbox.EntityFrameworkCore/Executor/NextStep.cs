namespace PgOutbox;

// The "next" that one middleware gets. It notices if the middleware returns although the handler has not succeeded.
internal sealed class NextStep(string queue, int position, Func<Task> rest)
{
    private volatile Task? running;
    private volatile bool isClosed;
    private int calls;

    public Task RunAsync()
    {
        if (isClosed)
        {
            throw Misuse("has called next() after its own end. Await next().");
        }
        return Interlocked.Increment(ref calls) == 1 ? running = rest() : throw CalledTwice();
    }

    // Call this when the middleware has ended.
    public void Close() => isClosed = true;

    public async Task RequireSuccessAsync()
    {
        if (calls == 0)
        {
            throw Misuse("has returned without calling next(). To put a message off, throw a SnoozeException.");
        }
        if (calls > 1)
        {
            throw CalledTwice();
        }
        if (running is not { IsCompleted: true } ended)
        {
            throw Misuse("has returned while the handler still ran. Await next().");
        }
        try
        {
            await ended;
        }
        catch (Exception error)
        {
            // As the cause, a snooze, a chosen wait or a parking still holds.
            throw Misuse("has swallowed the exception of next(). Throw it again.", error);
        }
    }

    private InvalidOperationException CalledTwice() =>
        Misuse("has called next() twice. Leave retries to the queue.", running?.Exception?.InnerException);

    private InvalidOperationException Misuse(string what, Exception? cause = null) =>
        new($"Middleware {position} of the queue \"{queue}\" {what}", cause);
}
