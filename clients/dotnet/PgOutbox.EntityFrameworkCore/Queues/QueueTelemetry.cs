using System.Diagnostics;
using System.Diagnostics.Metrics;

namespace PgOutbox;

// The span and the measurements of one attempt, by OpenTelemetry's conventions for messaging.
internal sealed class QueueTelemetry : IDisposable
{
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

    // Continues the producer's trace in Activity.Current. A traceparent that cannot be parsed counts as none.
    public QueueTelemetry(string queue, QueueMessage message)
    {
        tags = new()
        {
            { "messaging.system", "outbox" },
            { "messaging.operation.name", "process" },
            { "messaging.operation.type", "process" },
            { "messaging.destination.name", queue },
        };
        var isTraced = ActivityContext.TryParse(
            message.Headers.GetValueOrDefault("traceparent"), message.Headers.GetValueOrDefault("tracestate"),
            isRemote: true, out var parent);
        var name = $"process {queue}";
        activity = Source.StartActivity(name, ActivityKind.Consumer, parent, Source.HasListeners() ? tags : null);
        if (activity is null && isTraced)
        {
            // Nobody records spans, but logs and further events still get the trace's id.
            activity = new Activity(name) { TraceStateString = parent.TraceState }
                .SetParentId(parent.TraceId, parent.SpanId, parent.TraceFlags)
                .Start();
        }
        activity?.SetTag("messaging.message.id", $"{message.Id}");
    }

    // This parent is not sampled, so OpenTelemetry records no span of Npgsql below it.
    public static Activity Untraced() => new Activity("receive")
        .SetParentId(ActivityTraceId.CreateRandom(), ActivitySpanId.CreateRandom(), ActivityTraceFlags.None)
        .Start();

    // Counts an attempt that has reached its handler.
    public void Record(Failure? failure)
    {
        var outcome = tags;
        Consumed.Add(1, outcome);
        if (failure is not null)
        {
            outcome.Add("error.type", failure.Type);
            activity?.SetStatus(ActivityStatusCode.Error, failure.Reason).SetTag("error.type", failure.Type);
        }
        Duration.Record(Stopwatch.GetElapsedTime(startedAt).TotalSeconds, outcome);
    }

    public void Dispose() => activity?.Dispose();
}
