using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

internal delegate Task MessageHandler(QueueSession session, QueueMessage message, CancellationToken token);

// What AddOutboxQueue() was given.
internal sealed class QueueDefinition(
    string name, OutboxQueueOptions options, Type contextType, IServiceCollection services, MessageHandler handle)
{
    // This is read late, because the application may register its context after its queue.
    private readonly Lazy<ContextRegistrations> registrations = new(() => new(services, contextType));

    public string Name => name;

    public OutboxQueueOptions Options => options;

    public Type ContextType => contextType;

    public ContextRegistrations Registrations => registrations.Value;

    public MessageHandler Handle => handle;
}
