namespace PgOutbox;

// Keeps a context of AddDbContextPool() from returning to its pool, for which EF Core has no call.
//
// A scope disposes its services in the reverse order of their creation, and its context returns to the pool in that
// turn. This service is created right after the context. So it can end the disposal when the handler's services are
// disposed, and the context is not yet. The garbage collector then takes the scope, and the pool makes a new context.
internal sealed class DisposalStop : IAsyncDisposable
{
    private TaskCompletionSource? reached;

    // Disposes the services that this service's scope has created after it.
    public async Task DisposeLaterServicesAsync(IAsyncDisposable scope)
    {
        reached = new(TaskCreationOptions.RunContinuationsAsynchronously);
        await await Task.WhenAny(reached.Task, scope.DisposeAsync().AsTask());
    }

    public ValueTask DisposeAsync()
    {
        if (reached is null)
        {
            return default;
        }
        reached.TrySetResult();
        return new(new TaskCompletionSource().Task);
    }
}
