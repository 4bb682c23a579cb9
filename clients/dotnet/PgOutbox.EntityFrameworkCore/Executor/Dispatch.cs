namespace PgOutbox;

// Calls the application's handler, and waits for all the work that it returns.
internal static class Dispatch
{
    public static async Task RunAsync(
        QueueDefinition queue, QueueConnection connection, QueueMessage[] messages, CancellationToken token)
    {
        // The halves of a batch must not see what this call changes.
        var fresh = messages.Length > 1 ? Array.ConvertAll(messages, message => message.Copy()) : messages;
        await AwaitAllAsync(queue.Handle(connection, fresh, token));
    }

    // The compiler accepts a task of further tasks as a Task, such as that of StartNew() or ContinueWith() with an
    // async lambda. That task ends before its work does.
    private static async Task AwaitAllAsync(Task task)
    {
        await task;
        foreach (var inner in InnerTasksOf(task))
        {
            await AwaitAllAsync(inner);
        }
    }

    private static IEnumerable<Task> InnerTasksOf(Task task)
    {
        var result = task.GetType().GetProperty(nameof(Task<>.Result));
        if (typeof(Task).IsAssignableFrom(result?.PropertyType))
        {
            return result.GetValue(task) is Task inner ? [inner] : [];
        }
        return typeof(IEnumerable<Task>).IsAssignableFrom(result?.PropertyType)
            ? (IEnumerable<Task>?)result.GetValue(task) ?? []
            : [];
    }
}
