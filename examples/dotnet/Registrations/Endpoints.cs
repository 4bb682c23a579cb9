using Microsoft.EntityFrameworkCore;
using Npgsql;
using Outbox;

namespace Registrations;

public sealed record RegisterRequest(string ConferenceId, string Email);

public static class Endpoints
{
    // The first style: the handler adds the event.
    public static async Task<IResult> Register(RegisterRequest request, RegistrationsContext db)
    {
        var conference = await db.Conferences.FindAsync(request.ConferenceId);
        if (conference is null || string.IsNullOrWhiteSpace(request.Email))
        {
            return Results.BadRequest("Give an email address and the id of a conference.");
        }
        var registration = new Registration
        {
            ConferenceId = conference.Id,
            Email = request.Email,
            Price = conference.Price,
        };
        try
        {
            db.Registrations.Add(registration);
            db.AddEvent(registration, "registration", "registered", new { registration.Email, registration.Price });
            await db.SaveChangesAsync();
            return Results.Ok(registration.Id);
        }
        catch (DbUpdateException error)
            when (error.InnerException is PostgresException { SqlState: PostgresErrorCodes.UniqueViolation })
        {
            return Results.Conflict("This attendee is registered already.");
        }
    }

    public static Task<IResult> Pay(Guid id, RegistrationsContext db) => Change(id, db, r => r.TryPay());

    public static Task<IResult> Cancel(Guid id, RegistrationsContext db) => Change(id, db, r => r.TryCancel());

    // The second style: the aggregate raises the events, and the handler only saves.
    private static async Task<IResult> Change(Guid id, RegistrationsContext db, Func<Registration, bool> tryChange)
    {
        var registration = await db.Registrations.FindAsync(id);
        if (registration is null)
        {
            return Results.NotFound();
        }
        if (!tryChange(registration))
        {
            return Results.Conflict($"The registration's status is {registration.Status}.");
        }
        try
        {
            await db.SaveChangesAsync();
            return Results.NoContent();
        }
        catch (DbUpdateConcurrencyException)
        {
            return Results.Conflict("Another request has changed the registration.");
        }
    }
}
