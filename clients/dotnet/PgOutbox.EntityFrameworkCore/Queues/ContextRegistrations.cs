using Microsoft.EntityFrameworkCore;
using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

// The registrations through which one scope can get several instances of a queue's context.
internal sealed class ContextRegistrations
{
    public ContextRegistrations(IServiceCollection services, Type contextType)
    {
        var factoryType = typeof(IDbContextFactory<>).MakeGenericType(contextType);
        var unkeyed = services.Where(service => !service.IsKeyedService).ToList();
        var contexts = unkeyed
            .Where(service => service.ServiceType == contextType || service.ImplementationType == contextType)
            .ToList();
        Aliases = [.. contexts
            .Where(service => service.Lifetime == ServiceLifetime.Scoped && service.ServiceType != contextType)
            .Select(service => service.ServiceType)];
        // The contexts of a factory that is no singleton look like transient ones, and are separate on purpose.
        var hasScopedFactory = unkeyed.Any(
            service => service.ServiceType == factoryType && service.Lifetime != ServiceLifetime.Singleton);
        HasTransients = !hasScopedFactory && contexts.Any(service => service.Lifetime == ServiceLifetime.Transient);
    }

    // The services such as IDb in AddScoped<IDb, Db>(), each of which has its own instance.
    public IReadOnlyList<Type> Aliases { get; }

    public bool HasTransients { get; }
}
