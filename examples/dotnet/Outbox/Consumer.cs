// Handles each event once and in the order of the stream, with the inbox of the outbox extension or its kit.
// Copy this file unchanged. It needs NATS.Net 3, Npgsql.EntityFrameworkCore.PostgreSQL 10, a host, and a role with
// outbox.grant_consumer(). See docs/dotnet.md.
#nullable enable

using System;
using System.Collections.Concurrent;
using System.Collections.Generic;
using System.Data;
using System.Diagnostics;
using System.IO;
using System.Linq;
using System.Text;
using System.Text.Json;
using System.Threading;
using System.Threading.Tasks;
using Microsoft.EntityFrameworkCore;
using Microsoft.EntityFrameworkCore.Storage;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.DependencyInjection.Extensions;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using NATS.Client.Core;
using NATS.Client.JetStream;
using NATS.Client.JetStream.Models;
using Npgsql;

namespace Outbox;

/// <summary>Your work. Each attempt at a batch has a new scope, with a new handler and a new context.</summary>
public interface IOutboxHandler<in TContext> where TContext : DbContext
{
    /// <summary>Runs in the inbox's transaction, and must throw if it fails. The caller saves and commits.</summary>
    Task HandleAsync(TContext db, ReceivedEvent received);
}

/// <summary>What a consumer reads, and how.</summary>
public sealed record ConsumerOptions
{
    /// <summary>The consumer's name in the inbox.</summary>
    public required string Name { get; init; }

    /// <summary>The subjects of a new durable consumer. An existing one keeps its own, with a warning.</summary>
    public required string Subject { get; init; }

    /// <summary>The server's URL, the login and TLS.</summary>
    public required NatsOpts Nats { get; init; }

    /// <summary>The stream that has the subjects.</summary>
    public string Stream { get; init; } = "OUTBOX";

    /// <summary>The name of the durable consumer in NATS, if it differs from Name.</summary>
    public string? Durable { get; init; }

    /// <summary>The max_ack_pending of a new durable consumer. NATS drops a client that has 64 MB on the way.</summary>
    public int BatchSize { get; init; } = 25;

    /// <summary>The ack_wait of a new durable consumer. After a crash, events wait this long.</summary>
    public TimeSpan AckWait { get; init; } = TimeSpan.FromSeconds(30);

    /// <summary>This is faster, but a handler's queries then miss what the batch's earlier events changed.</summary>
    public bool SaveOncePerBatch { get; init; }
}

/// <summary>An event in the default envelope.</summary>
public sealed class ReceivedEvent(INatsJSMsg<byte[]> message)
{
    private static readonly JsonSerializerOptions Json = new(JsonSerializerDefaults.Web)
    {
        AllowOutOfOrderMetadataProperties = true, // jsonb puts short keys, such as "id", before "$type".
        RespectRequiredConstructorParameters = true, // Otherwise a missing amount is 0.
    };

    /// <summary>The id that the inbox remembers.</summary>
    public Guid Id => Guid.Parse(Attribute("id"));

    /// <summary>The event type that the producer has named.</summary>
    public string Type => Attribute("type");

    /// <summary>The aggregate type that the producer has named.</summary>
    public string AggregateType => Attribute("aggregatetype");

    /// <summary>The aggregate's key, as text.</summary>
    public string AggregateId => Attribute("subject");

    /// <summary>The message's body.</summary>
    public ReadOnlyMemory<byte> Payload => message.Data;

    internal INatsJSMsg<byte[]> Message => message;

    internal NatsJSMsgMetadata Metadata { get; } = message.Metadata!.Value;

    /// <summary>Deserializes a JSON payload.</summary>
    public T Read<T>(JsonSerializerOptions? options = null) =>
        JsonSerializer.Deserialize<T>(Payload.Span, options ?? Json) ?? throw new JsonException("the payload is null");

    /// <summary>Returns a header as it was sent, or null.</summary>
    public string? Header(string name) => message.Headers?[name] is [string value] ? value : null;

    /// <summary>Returns the decoded value of the header "ce-" + name, which must exist.</summary>
    public string Attribute(string name) => Uri.UnescapeDataString(
        Header("ce-" + name) ?? throw new InvalidDataException($"message {Metadata.Sequence.Stream} has no ce-{name}"));
}

/// <summary>Registers consumers.</summary>
public static class ConsumerServices
{
    internal static readonly ActivitySource Traces = new("Outbox");

    /// <summary>Runs a consumer for as long as the host runs. Give each handler its own name.</summary>
    public static IServiceCollection AddOutboxConsumer<TContext, THandler>(
        this IServiceCollection services, ConsumerOptions options)
        where TContext : DbContext
        where THandler : class, IOutboxHandler<TContext>
    {
        services.TryAddScoped<THandler>();
        services.TryAddSingleton<Durables>();
        // AddHostedService() would ignore a second consumer with the same handler.
        return services.AddSingleton<IHostedService>(provider =>
        {
            // The host creates all its services before it starts one, so a refusal comes before any event is handled.
            provider.GetRequiredService<Durables>().Claim(options, typeof(THandler));
            var inbox = ActivatorUtilities.CreateInstance<Inbox<TContext, THandler>>(provider, options);
            return ActivatorUtilities.CreateInstance<StreamConsumer>(provider, options, inbox);
        });
    }
}

// Refuses different handlers on one durable consumer, because NATS would give each event to only one of them.
internal sealed class Durables
{
    // Another server or login can have its own stream of the same name.
    private readonly ConcurrentDictionary<(string Url, NatsAuthOpts Login, string Stream, string Durable), Type>
        handlers = new();

    public void Claim(ConsumerOptions options, Type handler)
    {
        var durable = options.Durable ?? options.Name;
        var first = handlers.GetOrAdd((options.Nats.Url, options.Nats.AuthOpts, options.Stream, durable), handler);
        if (first != handler)
        {
            throw new InvalidOperationException(
                $"{first} and {handler} share the durable {durable}, so each would miss events. " +
                "Give each its own Name, and its own Durable if you set one.");
        }
    }
}

internal interface IInbox
{
    // Commits the entries in the inbox together with the effects of the new events, and returns how many were new.
    Task<int> CommitAsync(List<ReceivedEvent> batch);
}

// The half that talks to PostgreSQL.
internal sealed class Inbox<TContext, THandler>(ConsumerOptions options, IServiceScopeFactory scopes) : IInbox
    where TContext : DbContext
    where THandler : IOutboxHandler<TContext>
{
    public async Task<int> CommitAsync(List<ReceivedEvent> batch)
    {
        var ids = batch.Select(received => received.Id).ToArray();
        // Each attempt needs a new context, because a rollback does not undo what the old one tracks.
        await using var scope = scopes.CreateAsyncScope();
        var db = scope.ServiceProvider.GetRequiredService<TContext>();
        var handler = scope.ServiceProvider.GetRequiredService<THandler>();
        return await new SingleAttempt(db).ExecuteAsync(async () =>
        {
            await using var transaction = await db.Database.BeginTransactionAsync();
            // Read the answer once. A query runs again whenever it is enumerated, and then finds only duplicates.
            var isNew = await db.Database
                .SqlQuery<bool>($"SELECT unnest(outbox.inbox_accept_many({options.Name}, {ids}))")
                .ToListAsync();
            var accepted = batch.Where((_, i) => isNew[i]).ToList();
            var connection = db.Database.GetDbConnection();
            connection.StateChange += RefuseReopening;
            try
            {
                await HandleAsync(db, handler, accepted);
                // This fails if the handler has caught an SQL error. The commit would roll back without an exception.
                await db.Database.ExecuteSqlRawAsync("SELECT 1");
            }
            finally
            {
                connection.StateChange -= RefuseReopening;
            }
            await transaction.CommitAsync();
            return accepted.Count;
        });
    }

    // EF Core and Dapper open a lost connection again. What they wrote then would commit without the inbox's entries.
    private static void RefuseReopening(object? connection, StateChangeEventArgs change)
    {
        if (change.CurrentState == ConnectionState.Open)
        {
            throw new InvalidOperationException("the inbox's transaction has ended, or its connection was lost");
        }
    }

    private async Task HandleAsync(TContext db, THandler handler, List<ReceivedEvent> accepted)
    {
        foreach (var received in accepted)
        {
            using var activity = ContinueTrace(received);
            await handler.HandleAsync(db, received);
            if (!options.SaveOncePerBatch || received == accepted[^1])
            {
                await db.SaveChangesAsync();
                // Tracked entities would hide what ExecuteUpdate() or a trigger changes later.
                db.ChangeTracker.Clear();
            }
        }
    }

    private static Activity? ContinueTrace(ReceivedEvent received)
    {
        var isTraced = ActivityContext.TryParse(
            received.Header("traceparent"), received.Header("tracestate"), isRemote: true, out var parent);
        var activity = ConsumerServices.Traces.StartActivity("process", ActivityKind.Consumer, parent);
        if (activity is null && isTraced)
        {
            // Nobody records spans, but logs and further events still get the trace's id.
            activity = new Activity("process").SetParentId(parent.TraceId, parent.SpanId, parent.TraceFlags).Start();
        }
        return activity;
    }

    // Suspends EnableRetryOnFailure(), which would refuse our transaction or repeat it with the old context.
    private sealed class SingleAttempt(DbContext db) : ExecutionStrategy(db, 0, TimeSpan.Zero)
    {
        protected override bool ShouldRetryOn(Exception exception) => false;
    }
}

// The half that talks to NATS.
internal sealed partial class StreamConsumer(
    ConsumerOptions options, IInbox inbox, IHostApplicationLifetime host, ILoggerFactory logs) : BackgroundService
{
    private const int ConsumerNotFound = 10014;

    // These pauses are in milliseconds. The third failure in a row is logged as an error.
    private const int FirstPause = 200;
    private const int PauseOfAnError = 4 * FirstPause;
    private const int LongestPause = 10_000;

    private readonly string durable = options.Durable ?? options.Name;
    private readonly ILogger log = logs.CreateLogger("Outbox." + options.Name);

    // The message that has failed last, and the pause after that failure.
    private (ulong Sequence, int Pause) lastFailure;

    protected override async Task ExecuteAsync(CancellationToken stoppingToken)
    {
        try
        {
            await using var nats = new NatsConnection(options.Nats with
            {
                InboxPrefix = $"_INBOX_{durable}",
                HeaderEncoding = Encoding.UTF8, // The default turns each byte beyond ASCII into a question mark.
                IgnoreAuthErrorAbort = true, // By default, it never connects again after two refused logins.
                LoggerFactory = logs, // Only this log names a missing permission.
            });
            // The host stops its services one after another, and each would first wait for a fetch of its own.
            using var stop = CancellationTokenSource.CreateLinkedTokenSource(stoppingToken, host.ApplicationStopping);
            await ConsumeAsync(new NatsJSContext(nats), stop.Token);
        }
        catch (Exception error)
        {
            // After an exception from a BackgroundService, the program would end with status 0.
            LogGivingUp(error);
            Environment.ExitCode = 1;
            host.StopApplication();
        }
    }

    // Retries every failure, except a wrong setting at the start.
    private async Task ConsumeAsync(NatsJSContext jetStream, CancellationToken stopping)
    {
        INatsJSConsumer? consumer = null;
        State? state = null;
        while (!stopping.IsCancellationRequested)
        {
            try
            {
                consumer ??= await OpenAsync(jetStream, stopping);
                state = await ConsumeBatchAsync(consumer, state ?? await ReadStateAsync(consumer, stopping));
            }
            catch (OperationCanceledException) when (stopping.IsCancellationRequested)
            {
                return;
            }
            catch (Exception error) when (consumer is not null || !IsWrongSetting(error))
            {
                var pause = error is MessageFailedException failed ? BackOff(failed.Sequence) : 0;
                var level = pause < PauseOfAnError ? LogLevel.Warning : LogLevel.Error;
                LogRetry(level, level == LogLevel.Error ? error.InnerException : null, error.Message, pause);
                state = null;
                // The random part keeps two instances from splitting each batch between them.
                await Task.Delay(pause + Random.Shared.Next(1000), stopping)
                    .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            }
        }
    }

    // Returns the pause after a message has failed. It doubles for as long as the same message fails.
    private int BackOff(ulong sequence)
    {
        var pause = sequence == lastFailure.Sequence ? Math.Min(2 * lastFailure.Pause, LongestPause) : FirstPause;
        lastFailure = (sequence, pause);
        return pause;
    }

    private static bool IsWrongSetting(Exception error) => error.GetBaseException() switch
    {
        // These classes are a refused login, a missing database or schema, and a missing privilege.
        PostgresException postgres => postgres.SqlState[..2] is "28" or "3D" or "3F" or "42",
        NatsServerException server => server.IsAuthError,
        NatsJSApiException api => api.Error.Code == 400,
        var cause => cause is ArgumentException || cause.GetType() == typeof(InvalidOperationException),
    };

    // Creates the durable consumer if it is missing. An existing one keeps its settings, as others may rely on them.
    private async Task<INatsJSConsumer> OpenAsync(NatsJSContext jetStream, CancellationToken stopping)
    {
        // An empty batch tries the database's login and privileges.
        await inbox.CommitAsync([]);

        INatsJSConsumer consumer;
        try
        {
            consumer = await jetStream.GetConsumerAsync(options.Stream, durable, stopping);
        }
        catch (NatsJSApiException error) when (error.Error.ErrCode == ConsumerNotFound)
        {
            var wanted = new ConsumerConfig(durable)
            {
                FilterSubject = options.Subject, // nats-server 2.9 does not know FilterSubjects.
                AckPolicy = ConsumerConfigAckPolicy.Explicit,
                MaxAckPending = options.BatchSize,
                AckWait = options.AckWait,
            };
            consumer = await jetStream.CreateConsumerAsync(options.Stream, wanted, stopping);
        }
        var config = consumer.Info.Config;
        if (config is not { AckPolicy: ConsumerConfigAckPolicy.Explicit, MaxDeliver: <= 0, MaxAckPending: > 0 })
        {
            throw new InvalidOperationException(
                $"{durable} needs explicit acknowledgements, a max_ack_pending and no max_deliver");
        }
        var subjects = config.FilterSubject ?? string.Join(' ', config.FilterSubjects ?? [">"]);
        if (subjects != options.Subject)
        {
            LogOtherSubject(durable, subjects, options.Subject);
        }
        LogOpened(config.FilterSubject, config.MaxAckPending);
        return consumer;
    }

    private static async Task<State> ReadStateAsync(INatsJSConsumer consumer, CancellationToken stopping)
    {
        await consumer.RefreshAsync(stopping);
        return new(consumer.Info.Delivered.ConsumerSeq, (int)consumer.Info.NumAckPending, consumer.Info.NumPending);
    }

    // Fetches, commits and acknowledges one batch. After a failure, it asks NATS to deliver the batch again.
    // Returns the state for the next call, or null if that must ask the server, which can be slow.
    private async Task<State?> ConsumeBatchAsync(INatsJSConsumer consumer, State before)
    {
        // Unacknowledged messages are a batch of their own. Ask only for what is there, as a fetch waits to be full.
        var size = before.Unacknowledged > 0
            ? before.Unacknowledged
            : (int)Math.Clamp((long)before.Backlog, 1, consumer.Info.Config.MaxAckPending);
        var fetch = new NatsJSFetchOpts { MaxMsgs = size, Expires = TimeSpan.FromSeconds(5) };
        List<ReceivedEvent> batch = [];
        try
        {
            // Don't cancel a fetch. The next instance would wait ack_wait for the messages that were on their way.
            await foreach (var message in consumer.FetchAsync(fetch, NatsRawSerializer<byte[]>.Default))
            {
                batch.Add(new ReceivedEvent(message));
            }
            if (batch.Count == 0)
            {
                return null;
            }
            if (!IsComplete(batch, before))
            {
                throw new InvalidOperationException($"earlier messages may be missing: got {batch.Count} of {size}");
            }
            await CommitBatchAsync([.. batch.OrderBy(received => received.Metadata.Sequence.Stream)]);
            foreach (var received in batch)
            {
                // Wait for the last acknowledgement, so that none is still on its way when the program ends.
                await received.Message.AckAsync(new AckOpts { DoubleAck = received == batch[^1] });
            }
            return new(batch[^1].Metadata.Sequence.Consumer, 0, batch[^1].Metadata.NumPending);
        }
        catch
        {
            foreach (var received in batch)
            {
                await received.Message.NakAsync();
            }
            throw;
        }
    }

    // NATS delivers later messages while earlier ones are lost or with another process. A batch overtakes none of them
    // if it has every delivery since the state "before", and every message that was unacknowledged in that state.
    private static bool IsComplete(List<ReceivedEvent> batch, State before)
    {
        if (batch.Where((received, i) => received.Metadata.Sequence.Consumer != before.Delivery + 1 + (ulong)i).Any())
        {
            return false;
        }
        return before.Unacknowledged == 0
            || (batch.DistinctBy(received => received.Metadata.Sequence.Stream).Count() == before.Unacknowledged
                && batch.All(received => received.Metadata.NumDelivered > 1));
    }

    private async Task CommitBatchAsync(List<ReceivedEvent> batch)
    {
        try
        {
            await CommitAsync(batch);
        }
        catch (Exception error)
        {
            LogBatchFailed(error);
            await CommitOneByOneAsync(batch);
        }
    }

    // Commits the messages of a failed batch up to the one that fails, and names that one.
    private async Task CommitOneByOneAsync(List<ReceivedEvent> batch)
    {
        foreach (var received in batch)
        {
            try
            {
                await CommitAsync([received]);
            }
            catch (Exception error)
            {
                throw new MessageFailedException(received.Metadata.Sequence.Stream, received.Header("ce-id"), error);
            }
        }
    }

    private async Task CommitAsync(List<ReceivedEvent> batch)
    {
        var handled = await inbox.CommitAsync(batch);
        LogCommitted(handled, batch.Count - handled);
    }

    [LoggerMessage(LogLevel.Information, "reading {Subject} in batches of up to {Size}")]
    private partial void LogOpened(string? subject, long size);

    [LoggerMessage(LogLevel.Warning, "the durable {Durable} reads \"{Actual}\", and not \"{Wanted}\". " +
        "To change that, stop all instances and delete the durable. " +
        "The new one reads the whole stream, so the inbox must still remember its events.")]
    private partial void LogOtherSubject(string durable, string actual, string wanted);

    [LoggerMessage(LogLevel.Debug, "handled {Handled}, seen before {Duplicates}")]
    private partial void LogCommitted(int handled, int duplicates);

    [LoggerMessage(LogLevel.Warning, "the batch failed")]
    private partial void LogBatchFailed(Exception error);

    [LoggerMessage("will retry: {Reason} (pause {Pause} ms)")]
    private partial void LogRetry(LogLevel level, Exception? cause, string reason, int pause);

    [LoggerMessage(LogLevel.Critical, "the consumer cannot run with these settings")]
    private partial void LogGivingUp(Exception error);

    // The number of the last delivery, and how many messages are unacknowledged and not yet delivered.
    private sealed record State(ulong Delivery, int Unacknowledged, ulong Backlog);

    private sealed class MessageFailedException(ulong sequence, string? id, Exception cause)
        : Exception($"message {sequence}, event {id}: {cause.GetBaseException().Message}", cause)
    {
        public ulong Sequence => sequence;
    }
}
