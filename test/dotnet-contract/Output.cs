using System.Diagnostics;
using System.Diagnostics.Metrics;
using System.Text.Json;

namespace Contract;

// Prints the library's log, spans and measurements for the suite.
internal sealed class Output : ILoggerProvider, ILogger
{
    private static readonly Dictionary<string, string> KeyOfField = new()
    {
        ["Queue"] = "queue",
        ["MessageId"] = "eventId",
        ["EventType"] = "eventType",
        ["AggregateType"] = "aggregateType",
        ["AggregateId"] = "aggregateId",
        ["Attempt"] = "attempt",
    };

    private readonly MeterListener meters = new();
    private readonly ActivityListener spans = new()
    {
        ShouldListenTo = source => source.Name == "Outbox",
        Sample = (ref _) => ActivitySamplingResult.AllDataAndRecorded,
        ActivityStopped = span => Print(new
        {
            span = span.DisplayName,
            trace = $"{span.TraceId}",
            failed = span.Status == ActivityStatusCode.Error,
            attributes = span.TagObjects.ToDictionary(),
            links = span.Links.Select(link => $"{link.Context.TraceId}"),
        }),
    };

    public Output()
    {
        ActivitySource.AddActivityListener(spans);
        meters.InstrumentPublished = (instrument, listener) =>
        {
            if (instrument.Meter.Name == "Outbox")
            {
                listener.EnableMeasurementEvents(instrument);
            }
        };
        meters.SetMeasurementEventCallback<long>(PrintMeasurement);
        meters.SetMeasurementEventCallback<double>(PrintMeasurement);
        meters.Start();
    }

    public static void Print(object line) => Console.WriteLine(JsonSerializer.Serialize(line));

    public ILogger CreateLogger(string categoryName) => categoryName.StartsWith("PgOutbox.", StringComparison.Ordinal)
        ? this
        : Microsoft.Extensions.Logging.Abstractions.NullLogger.Instance;

    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    public bool IsEnabled(LogLevel logLevel) => logLevel >= LogLevel.Information;

    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception,
        Func<TState, Exception?, string> formatter)
    {
        if (logLevel == LogLevel.Information)
        {
            Print(new { info = formatter(state, exception) });
            return;
        }
        var line = ((IEnumerable<KeyValuePair<string, object?>>)state!)
            .Where(field => KeyOfField.ContainsKey(field.Key))
            .ToDictionary(field => KeyOfField[field.Key], field => field.Value);
        line["log"] = logLevel == LogLevel.Warning ? "warning" : "error";
        line["text"] = formatter(state, exception);
        if (exception is not null)
        {
            line["error"] = exception.Message;
        }
        Print(line);
    }

    public void Dispose()
    {
        meters.Dispose();
        spans.Dispose();
    }

    private static void PrintMeasurement<T>(
        Instrument instrument, T value, ReadOnlySpan<KeyValuePair<string, object?>> tags, object? state) =>
        Print(new { metric = instrument.Name, value, attributes = tags.ToArray().ToDictionary() });
}
