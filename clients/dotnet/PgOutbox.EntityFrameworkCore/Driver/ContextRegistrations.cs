using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.Extensions.DependencyInjection;

namespace PgOutbox;

// How the application has registered a queue's context, and through which services a scope can get further instances.
internal sealed class ContextRegistrations
{
    private readonly bool hasTransients;

    public ContextRegistrations(IServiceCollection services, Type contextType)
    {
        var unkeyed = services.Where(service => !service.IsKeyedService).ToList();
        var contexts = unkeyed
            .Where(service => service.ServiceType == contextType || service.ImplementationType == contextType)
            .ToList();
        Aliases = [.. contexts
            .Where(service => service.Lifetime == ServiceLifetime.Scoped && service.ServiceType != contextType)
            // The last registration wins. Another context may not even be constructible outside a request.
            .Where(service => unkeyed.Last(other => other.ServiceType == service.ServiceType) == service)
            .Select(service => service.ServiceType)];
        IsSingleton = unkeyed.FindLast(service => service.ServiceType == contextType)?.Lifetime
            == ServiceLifetime.Singleton;
        // The contexts of a factory look like transient ones, and are separate on purpose.
        hasTransients = contexts.Any(service => service.Lifetime == ServiceLifetime.Transient)
            && unkeyed.All(service => service.ServiceType != typeof(IDbContextFactory<>).MakeGenericType(contextType));
    }

    // The services such as IDb in AddScoped<IDb, Db>(), each of which has its own instance.
    public IReadOnlyList<Type> Aliases { get; }

    public bool IsSingleton { get; }

    // Only options that are made for each scope tell which scope a context is from.
    public bool IsTransientOf(IServiceProvider scope, DbContextOptions options) =>
        hasTransients && options.FindExtension<CoreOptionsExtension>()?.ApplicationServiceProvider == scope;
}
