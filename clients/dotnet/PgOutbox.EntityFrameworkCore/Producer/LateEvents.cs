using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Diagnostics;
using Outbox;

namespace PgOutbox;

// Warns when a context ends with events that were added after its last save, as by a handler of a domain event.
// It keeps its own list of entities, because the context has forgotten them by then.
internal sealed class LateEvents(IDiagnosticsLogger<DbLoggerCategory.Update> log) : IDisposable
{
    // This is null until a save has succeeded. Before that, unsaved events are those of an abandoned operation.
    private List<object>? entities;

    public void WatchAggregatesOf(DbContext db) =>
        entities = [.. EventBatch.Tracked(db).Select(entry => entry.Entity).Where(entity => entity is IAggregate)];

    public void Watch(object entity) => entities?.Add(entity);

    public void Report()
    {
        // The application knows of the events of a failed save.
        var late = entities?.SelectMany(RaisedEvents.Of).FirstOrDefault(raised => raised.Failure is null);
        entities = null;
        if (late is not null)
        {
            SavingLog.EventNotSaved(log, late);
        }
    }

    public void Dispose() => Report();
}
