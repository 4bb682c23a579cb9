using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;
using Microsoft.EntityFrameworkCore.Infrastructure;
using Microsoft.Extensions.Logging;

namespace PgOutbox;

// Writes to the log of EF Core, so that both the host's logger and LogTo() get the message.
internal static class SavingLog
{
    // EF Core and its providers use the numbers below 40,000.
    private static readonly EventId Ignored = new(72_001, $"{DbLoggerCategory.Update.Name}.OutboxEventIgnored");
    private static readonly EventId NotSaved = new(72_002, $"{DbLoggerCategory.Update.Name}.OutboxEventNotSaved");

    public static void EventIgnored(DbContext db) => Write(
        db.GetService<IDiagnosticsLogger<DbLoggerCategory.Update>>(), Ignored, LogLevel.Error,
        $"{db.GetType().Name} will not save the event that was added to it. Add UseOutbox() to its options.");

    public static void EventNotSaved(IDiagnosticsLogger log, RaisedEvent raised) => Write(
        log, NotSaved, LogLevel.Warning,
        $"The context has ended without saving the event \"{raised.Type}\" of \"{raised.AggregateType}\", which was " +
        "added after its last save. If you meant to send it, call SaveChanges() after adding it.");

    private static void Write(IDiagnosticsLogger log, EventId id, LogLevel level, string message)
    {
        var definition = new EventDefinition<string>(
            log.Options, id, level, id.Name!, chosen => LoggerMessage.Define<string>(chosen, id, "{Message}"));
        if (definition.WarningBehavior == WarningBehavior.Ignore)
        {
            return;
        }
        // The definition's own Log() throws where warnings are errors, which Dispose() must not do.
        log.Logger.Log(definition.Level, id, message, null, (text, _) => text);
        if (log.DbContextLogger.ShouldLog(id, definition.Level))
        {
            log.DbContextLogger.Log(new EventData(definition, (_, _) => message));
        }
    }
}
