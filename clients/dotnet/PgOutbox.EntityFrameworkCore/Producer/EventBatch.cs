using System.Globalization;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.ChangeTracking;
using Npgsql;

namespace PgOutbox;

// The events of one save: those of the tracked entities, and the one that SaveChangesWithEvent() offers.
internal sealed class EventBatch
{
    private readonly DbContext db;
    private readonly RaisedEvent? offered;
    private readonly List<EntityEntry> raisers;

    public EventBatch(DbContext db, RaisedEvent? offered)
    {
        this.db = db;
        this.offered = offered;
        raisers = [.. Tracked(db).Where(entry => RaisedEvents.Exist(entry.Entity))];
    }

    public bool IsEmpty => raisers.Count == 0 && offered is null;

    public IEnumerable<object> EntitiesWithEvents => raisers.Select(entry => entry.Entity);

    public IEnumerable<RaisedEvent> EventsOfEntities => EntitiesWithEvents.SelectMany(RaisedEvents.Of);

    // Whether a second try at these events would succeed, even if the first one has committed.
    public bool IgnoresAllDuplicates =>
        EventsOfEntities.Append(offered).All(raised => raised?.IgnoresDuplicate ?? true);

    // Returns the entries without looking for changes, which the save has done or the application has turned off.
    public static IEnumerable<EntityEntry> Tracked(DbContext db)
    {
        var tracker = db.ChangeTracker;
        var detectsChanges = tracker.AutoDetectChangesEnabled;
        tracker.AutoDetectChangesEnabled = false;
        var entries = tracker.Entries();
        tracker.AutoDetectChangesEnabled = detectsChanges;
        return entries;
    }

    public HashSet<object> ChangedEntities() => Tracked(db)
        .Where(entry => entry.State != EntityState.Unchanged)
        .Select(entry => entry.Entity)
        .ToHashSet(ReferenceEqualityComparer.Instance);

    public void Forget() => raisers.ForEach(entry => RaisedEvents.Forget(entry.Entity));

    // Returns what enqueues the events. Call it after the rows are written, when generated keys are known.
    public (string Sql, object[] Parameters) Statement()
    {
        // Every save locks aggregates in the same order, so that two saves cannot deadlock over them.
        var events = WithAggregateIds()
            .OrderBy(pending => pending.Event.AggregateType, StringComparer.Ordinal)
            .ThenBy(pending => pending.AggregateId, StringComparer.Ordinal)
            .ThenBy(pending => pending.Event.Number)
            .ToList();
        object[] usual =
        [
            Column("aggregate_types", pending => pending.Event.AggregateType),
            Column("aggregate_ids", pending => pending.AggregateId),
            Column("event_types", pending => pending.Event.Type),
            Column("payloads", pending => pending.Event.Payload),
            Column("headers", pending => pending.Event.Headers),
            Column("event_ids", pending => pending.Event.Id),
        ];
        if (!events.Exists(pending => pending.Event.HasRareOptions))
        {
            return (Sql.Enqueue, usual);
        }
        object[] rare =
        [
            Column("subjects", pending => pending.Event.Options.Subject),
            // Npgsql refuses any other offset.
            Column("occurred_at", pending => pending.Event.Options.OccurredAt?.ToUniversalTime()),
            Column("not_before", pending => pending.Event.Options.NotBefore?.ToUniversalTime()),
            Column("priorities", pending => pending.Event.Options.Priority),
            Column("content_types", pending => pending.Event.Options.ContentType),
            Column("dataschemas", pending => pending.Event.Options.DataSchema),
            Column("aggregate_versions", pending => pending.Event.Options.AggregateVersion),
            Column("on_conflict", pending => pending.Event.IgnoresDuplicate ? "return" : "error"),
        ];
        return (Sql.EnqueueWithOptions, [.. usual, .. rare]);

        NpgsqlParameter Column<T>(string name, Func<PendingEvent, T> value) =>
            new(name, events.Select(value).ToArray());
    }

    private IEnumerable<PendingEvent> WithAggregateIds()
    {
        var events = raisers.SelectMany(
            entry => RaisedEvents.Of(entry.Entity),
            (entry, raised) => new PendingEvent(raised.AggregateId ?? KeyText(entry), raised));
        return offered is null ? events : events.Append(new PendingEvent(offered.AggregateId!, offered));
    }

    private static string KeyText(EntityEntry entry) =>
        string.Join(':', entry.Metadata.FindPrimaryKey()!.Properties.Select(key => KeyText(entry.Property(key))));

    private static string? KeyText(PropertyEntry key)
    {
        var stored = key.Metadata.GetTypeMapping().Converter?.ConvertToProvider(key.CurrentValue) ?? key.CurrentValue;
        return stored switch
        {
            byte[] bytes => Convert.ToHexStringLower(bytes),
            DateOnly date => date.ToString("O", CultureInfo.InvariantCulture),
            _ => Convert.ToString(stored, CultureInfo.InvariantCulture),
        };
    }

    private sealed record PendingEvent(string AggregateId, RaisedEvent Event);
}
