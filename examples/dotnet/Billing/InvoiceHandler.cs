using System.Diagnostics;
using PgOutbox;

namespace Billing;

public sealed record Payment(Guid RegistrationId, decimal Amount);

public sealed class InvoiceHandler : IQueueHandler<BillingContext, Payment>
{
    public async Task HandleAsync(
        BillingContext db, Payment payment, QueueMessage message, CancellationToken cancellationToken)
    {
        var amount = message.Type == "refunded" ? -payment.Amount : payment.Amount;
        var invoice = new Invoice(payment.RegistrationId, amount, Activity.Current?.TraceId.ToString());
        await db.AddAsync(invoice, cancellationToken);
    }
}
