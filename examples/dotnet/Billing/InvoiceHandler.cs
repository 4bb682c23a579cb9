using System.Diagnostics;
using Outbox;

namespace Billing;

public sealed record Payment(Guid RegistrationId, decimal Amount);

public sealed class InvoiceHandler : IOutboxHandler<BillingContext>
{
    public async Task HandleAsync(BillingContext db, ReceivedEvent received)
    {
        if (received.Type is "paid" or "refunded")
        {
            var payment = received.Read<Payment>();
            var amount = received.Type == "paid" ? payment.Amount : -payment.Amount;
            await db.AddAsync(new Invoice(payment.RegistrationId, amount, Activity.Current?.TraceId.ToString()));
        }
    }
}
