#if !RELEASE_1_6_0 && !RELEASE_1_7_0
using PgOutbox;

namespace Contract;

// The suite's first hook is a delegate, and its second one is this class.
internal sealed class Hooks(Store db) : IQueueMiddleware
{
    public static void AddTo(OutboxQueueOptions queue) => queue
        .Use(async (context, next) =>
        {
            await WriteAsync(context, "(");
            await next();
            // The library has to save this row.
            context.Db.Add(EffectOf(context, ")"));
            if (FaultOf(context) == "fails")
            {
                throw new FormatException("the hook fails");
            }
        })
        .Use<Hooks>();

    public async Task InvokeAsync(QueueMiddlewareContext context, Func<Task> next)
    {
        db.Add(EffectOf(context, "["));
        await db.SaveChangesAsync();
        if (FaultOf(context) == "skips")
        {
            return;
        }
        var swallows = FaultOf(context) == "swallows";
        await next().ConfigureAwait(swallows ? ConfigureAwaitOptions.SuppressThrowing : ConfigureAwaitOptions.None);
        await WriteAsync(context, "]");
    }

    private static string? FaultOf(QueueMiddlewareContext context) =>
        context.Messages[0] is { Attempt: 1 } message ? message.Headers.GetValueOrDefault("hook") : null;

    private static Effect EffectOf(QueueMiddlewareContext context, string name)
    {
        var message = context.Messages[0];
        return new(context.Queue, message.AggregateId, message.Id, message.Attempt, name);
    }

    private static Task<int> WriteAsync(QueueMiddlewareContext context, string name)
    {
        context.Db.Add(EffectOf(context, name));
        return context.Db.SaveChangesAsync();
    }
}
#endif
