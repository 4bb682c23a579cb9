// The service that registers attendees. With the argument "migrate", it only applies its migrations.
using Microsoft.EntityFrameworkCore;
using Outbox;
using Registrations;

var builder = WebApplication.CreateBuilder(args);
builder.Logging.AddFilter("Microsoft.AspNetCore", LogLevel.Warning);
builder.Logging.AddFilter("Microsoft.EntityFrameworkCore", LogLevel.Warning);
builder.Services.AddDbContext<RegistrationsContext>(options => options
    .UseNpgsql(builder.Configuration.GetConnectionString("Registrations"), npgsql => npgsql.EnableRetryOnFailure())
    .UseOutbox());

var app = builder.Build();
if (args is ["migrate"])
{
    using var scope = app.Services.CreateScope();
    await scope.ServiceProvider.GetRequiredService<RegistrationsContext>().Database.MigrateAsync();
    return;
}

app.MapPost("/registrations", Endpoints.Register);
app.MapPost("/registrations/{id}/payment", Endpoints.Pay);
app.MapPost("/registrations/{id}/cancellation", Endpoints.Cancel);
await app.RunAsync();
