using System.ComponentModel.DataAnnotations;
using Outbox;

namespace Registrations;

public enum Status { Registered, Paid, Cancelled, Refunded }

public sealed class Registration : IAggregate
{
    string IAggregate.AggregateType => "registration";

    public Guid Id { get; init; }
    public required string ConferenceId { get; init; }
    public required string Email { get; init; }
    public decimal Price { get; init; }

    // Of two requests that change the status at once, one fails, and its events with it.
    [ConcurrencyCheck]
    public Status Status { get; private set; }

    public bool TryPay()
    {
        if (Status != Status.Registered)
        {
            return false;
        }
        Status = Status.Paid;
        this.Raise("paid", new { RegistrationId = Id, Amount = Price });
        return true;
    }

    public bool TryCancel()
    {
        if (Status is Status.Cancelled or Status.Refunded)
        {
            return false;
        }
        Status = Status == Status.Paid ? Status.Refunded : Status.Cancelled;
        this.Raise("cancelled", new { RegistrationId = Id });
        if (Status == Status.Refunded)
        {
            this.Raise("refunded", new { RegistrationId = Id, Amount = Price });
        }
        return true;
    }
}
