using System.Diagnostics;
using System.Diagnostics.Metrics;

namespace PgOutbox;

// The span and the measurements of one attempt, by OpenTelemetry's conventions for messaging.
internal sealed class QueueTelemetry : IDisposable
{
    private const string UntracedName = "outbox untraced";

    private static readonly Lazy<ActivityListener> DroppingSpans = new(DropUntracedSpans);
    private static readonly ActivitySource Source = new("Outbox");
    private static readonly Meter Meter = new("Outbox");

    private static readonly Counter<long> Consumed = Meter.CreateCounter<long>(
        "messaging.client.consumed.messages", "{message}", "The messages that were given to a handler.");

    private static readonly Histogram<double> Duration = Meter.CreateHistogram(
        "messaging.process.duration", "s", "The duration of an attempt.", tags: null, new InstrumentAdvice<double>
        {
            HistogramBucketBoundaries = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10],
        });

    private readonly long startedAt = Stopwatch.GetTimestamp();
    private readonly Activity? activity;
    private readonly TagList tags;

    // Sets Activity.Current.
    public QueueTelemetry(string queue, bool hasBatches, QueueMessage[] messages)
    {
        tags = new()
        {
            { "messaging.system", "outbox" },
            { "messaging.operation.name", "process" },
            { "messaging.operation.type", "process" },
            { "messaging.destination.name", queue },
        };
        var name = $"process {queue}";
        activity = hasBatches ? StartLinked(name, messages) : StartContinued(name, messages[0]);
    }

    // Until the result is disposed, Npgsql's spans are not recorded. The default sampler follows this unsampled parent.
    public static Activity Untraced()
    {
        _ = DroppingSpans.Value;
        return new Activity(UntracedName)
            .SetParentId(ActivityTraceId.CreateRandom(), ActivitySpanId.CreateRandom(), ActivityTraceFlags.None)
            .Start();
    }

    // Counts an attempt that has reached its handler. The messages of a halved batch are counted with its halves.
    public void Record(int messages, Failure? failure)
    {
        var outcome = tags;
        if (messages > 0)
        {
            Consumed.Add(messages, outcome);
        }
        if (failure is not null)
        {
            outcome.Add("error.type", failure.Type);
            activity?.SetStatus(ActivityStatusCode.Error, failure.Reason).SetTag("error.type", failure.Type);
        }
        Duration.Record(Stopwatch.GetElapsedTime(startedAt).TotalSeconds, outcome);
    }

    public void Dispose() => activity?.Dispose();

    // Other samplers ignore the parent. So this clears the flags of its spans, as OpenTelemetry's own filters do.
    private static ActivityListener DropUntracedSpans()
    {
        var listener = new ActivityListener
        {
            ShouldListenTo = source => source.Name == "Npgsql",
            ActivityStarted = span =>
            {
                if (span.Parent?.OperationName == UntracedName)
                {
                    span.IsAllDataRequested = false;
                    span.ActivityTraceFlags &= ~ActivityTraceFlags.Recorded;
                }
            },
        };
        ActivitySource.AddActivityListener(listener);
        return listener;
    }

    // A traceparent that cannot be parsed counts as none.
    private static ActivityContext TraceOf(QueueMessage message) => ActivityContext.TryParse(
        message.Headers.GetValueOrDefault("traceparent"), message.Headers.GetValueOrDefault("tracestate"),
        isRemote: true, out var trace) ? trace : default;

    private Activity? StartContinued(string name, QueueMessage message)
    {
        var parent = TraceOf(message);
        var span = Source.StartActivity(name, ActivityKind.Consumer, parent, Source.HasListeners() ? tags : null);
        if (span is null && parent != default)
        {
            // Nobody records spans, but logs and further events still get the trace's id.
            span = new Activity(name) { TraceStateString = parent.TraceState }
                .SetParentId(parent.TraceId, parent.SpanId, parent.TraceFlags)
                .Start();
        }
        return span?.SetTag("messaging.message.id", $"{message.Id}");
    }

    private Activity? StartLinked(string name, QueueMessage[] batch)
    {
        if (!Source.HasListeners())
        {
            return null;
        }
        var links = batch.Select(TraceOf).Where(trace => trace != default).Select(trace => new ActivityLink(trace));
        return Source.StartActivity(name, ActivityKind.Consumer, parentContext: default, tags, [.. links])
            ?.SetTag("messaging.batch.message_count", batch.Length);
    }
}
