// Saves events with the changes of EF Core, on the outbox extension or its kit. Copy this file unchanged.
// It needs Npgsql.EntityFrameworkCore.PostgreSQL 10, and a role with outbox.grant_producer(). See docs/dotnet.md.
#nullable enable

using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Globalization;
using System.Linq;
using System.Runtime.CompilerServices;
using System.Text.Json;
using System.Threading;
using System.Threading.Tasks;
using System.Transactions;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.ChangeTracking;
using Npgsql;

namespace Outbox;

/// <summary>An entity that raises events. Its primary key is their aggregate id.</summary>
public interface IAggregate
{
    /// <summary>The name in the subjects of its events, such as "order".</summary>
    string AggregateType { get; }
}

/// <summary>Collects the events of entities, and enqueues them in the transaction that saves those entities.</summary>
public static class Producer
{
    // The payload goes as text, because jsonb would move "$type" and "$id", and refuse "\u0000".
    private const string EnqueueSql = """
        SELECT outbox.enqueue_text(unnest(@aggregate_types), unnest(@aggregate_ids), unnest(@event_types),
            unnest(@payloads), unnest(@headers)::jsonb, event_id => unnest(@event_ids))
        """;

    // Events belong to their entity, so a context that forgets the entity also forgets its events.
    private static readonly ConditionalWeakTable<object, List<RaisedEvent>> Raised = [];
    private static readonly AsyncLocal<DbContext?> Saving = new();
    private static long lastNumber;

    /// <summary>How payloads are serialized. Set it once, at the start of the program.</summary>
    public static JsonSerializerOptions Json { get; set; } = JsonSerializerOptions.Web;

    /// <summary>
    /// Adds an event to the next save of a context that tracks this aggregate. The payload is serialized now.
    /// </summary>
    public static void Raise(
        this IAggregate aggregate, string eventType, object payload, IDictionary<string, string>? headers = null) =>
        Remember(aggregate, aggregate.AggregateType, eventType, payload, headers);

    /// <summary>The same for any entity that the context tracks already, whether it has changed or not.</summary>
    public static void AddEvent(
        this DbContext db, object entity, string aggregateType, string eventType, object payload,
        IDictionary<string, string>? headers = null)
    {
        if (db.Entry(entity).State == EntityState.Detached)
        {
            throw new InvalidOperationException("The entity is not tracked. Call Add() or Attach() before AddEvent().");
        }
        Remember(entity, aggregateType, eventType, payload, headers);
    }

    /// <summary>The body of your override of SaveChanges(bool). Pass base.SaveChanges as saveRows.</summary>
    public static int SaveWithEvents(this DbContext db, Func<bool, int> saveRows, bool acceptAllChangesOnSuccess)
    {
        CheckSave(db, acceptAllChangesOnSuccess);
        var outer = Saving.Value;
        Saving.Value = db;
        List<PendingEvent> events = [];
        try
        {
            var rows = HasTransaction(db)
                ? Save()
                : db.Database.CreateExecutionStrategy().ExecuteInTransaction(Save, () => WasCommitted(db, events));
            Accept(db, events);
            return rows;
        }
        catch
        {
            MarkFailed(db);
            throw;
        }
        finally
        {
            Saving.Value = outer;
        }

        int Save()
        {
            var rows = saveRows(false);
            events = Pending(db);
            if (events.Count > 0)
            {
                db.Database.ExecuteSqlRaw(EnqueueSql, Parameters(events));
            }
            return rows;
        }
    }

    /// <summary>The body of your override of SaveChangesAsync(bool, CancellationToken).</summary>
    public static async Task<int> SaveWithEventsAsync(
        this DbContext db, Func<bool, CancellationToken, Task<int>> saveRows, bool acceptAllChangesOnSuccess,
        CancellationToken cancellationToken)
    {
        CheckSave(db, acceptAllChangesOnSuccess);
        Saving.Value = db; // The end of an async method restores the old value.
        List<PendingEvent> events = [];
        try
        {
            var rows = HasTransaction(db)
                ? await Save(cancellationToken)
                : await db.Database.CreateExecutionStrategy().ExecuteInTransactionAsync(
                    Save, _ => Task.FromResult(WasCommitted(db, events)), cancellationToken);
            Accept(db, events);
            return rows;
        }
        catch
        {
            MarkFailed(db);
            throw;
        }

        async Task<int> Save(CancellationToken token)
        {
            var rows = await saveRows(false, token);
            events = Pending(db);
            if (events.Count > 0)
            {
                // A cancellation here would leave rows without events in the caller's transaction.
                await db.Database.ExecuteSqlRawAsync(EnqueueSql, Parameters(events), CancellationToken.None);
            }
            return rows;
        }
    }

    private static void Remember(
        object entity, string aggregateType, string eventType, object payload, IDictionary<string, string>? headers)
    {
        Dictionary<string, string> allHeaders = headers is null ? [] : new(headers, StringComparer.OrdinalIgnoreCase);
        // The tracestate is left out: it comes unchecked from a client, and an invalid one would fail the save.
        if (Activity.Current is { IdFormat: ActivityIdFormat.W3C, Id: { } traceparent })
        {
            allHeaders.TryAdd("traceparent", traceparent);
        }
        var raised = new RaisedEvent(
            aggregateType,
            eventType,
            JsonSerializer.Serialize(payload, Json),
            allHeaders.Count > 0 ? JsonSerializer.Serialize(allHeaders) : null);
        Raised.GetOrCreateValue(entity).Add(raised);
    }

    private static void CheckSave(DbContext db, bool acceptAllChangesOnSuccess)
    {
        if (Saving.Value == db || !acceptAllChangesOnSuccess)
        {
            throw new NotSupportedException("SaveChanges(false) and a save inside a save would write twice.");
        }
        if (db.ChangeTracker.Entries().SelectMany(EventsOf).Any(raised => raised.SaveFailed))
        {
            throw new InvalidOperationException(
                "A save of these events has failed. Call ChangeTracker.Clear(), and repeat the whole operation " +
                "with newly loaded or created entities.");
        }
    }

    private static bool HasTransaction(DbContext db) =>
        db.Database.CurrentTransaction is not null
        || db.Database.GetEnlistedTransaction() is not null
        || Transaction.Current is not null;

    private static IEnumerable<RaisedEvent> EventsOf(EntityEntry entry) =>
        Raised.TryGetValue(entry.Entity, out var events) ? events : Enumerable.Empty<RaisedEvent>();

    // Returns the events in the order in which every save locks aggregates, so that two saves cannot deadlock over
    // them. Call it after the rows are written, when generated keys are known.
    private static List<PendingEvent> Pending(DbContext db) => db.ChangeTracker.Entries()
        .SelectMany(EventsOf, (entry, raised) => new PendingEvent(entry.Entity, AggregateId(entry), raised))
        .OrderBy(pending => pending.Event.AggregateType, StringComparer.Ordinal)
        .ThenBy(pending => pending.AggregateId, StringComparer.Ordinal)
        .ThenBy(pending => pending.Event.Number)
        .ToList();

    private static string AggregateId(EntityEntry entry) =>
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

    private static object[] Parameters(List<PendingEvent> events)
    {
        return
        [
            Column("aggregate_types", pending => pending.Event.AggregateType),
            Column("aggregate_ids", pending => pending.AggregateId),
            Column("event_types", pending => pending.Event.Type),
            Column("payloads", pending => pending.Event.Payload),
            Column("headers", pending => pending.Event.Headers),
            Column("event_ids", pending => pending.Event.Id),
        ];

        NpgsqlParameter Column<T>(string name, Func<PendingEvent, T> value) =>
            new(name, events.Select(value).ToArray());
    }

    // EnableRetryOnFailure() asks this when the answer to COMMIT is lost. The trial waits for the old transaction,
    // finds the ids taken if that has committed, and is rolled back.
    private static bool WasCommitted(DbContext db, List<PendingEvent> events)
    {
        using var trial = db.Database.BeginTransaction();
        try
        {
            db.Database.ExecuteSqlRaw(EnqueueSql, Parameters(events));
            return false;
        }
        catch (PostgresException error) when (error.SqlState == PostgresErrorCodes.UniqueViolation)
        {
            return true;
        }
    }

    private static void Accept(DbContext db, List<PendingEvent> events)
    {
        foreach (var pending in events)
        {
            Raised.Remove(pending.Entity);
        }
        db.ChangeTracker.AcceptAllChanges();
    }

    // The caller may now reload, merge or detach any entity. Nobody can tell whether the events are still true then.
    private static void MarkFailed(DbContext db)
    {
        foreach (var raised in db.ChangeTracker.Entries().SelectMany(EventsOf))
        {
            raised.SaveFailed = true;
        }
    }

    private sealed record RaisedEvent(string AggregateType, string Type, string Payload, string? Headers)
    {
        public Guid Id { get; } = Guid.CreateVersion7();
        public long Number { get; } = Interlocked.Increment(ref lastNumber);
        public bool SaveFailed { get; set; }
    }

    private sealed record PendingEvent(object Entity, string AggregateId, RaisedEvent Event);
}
