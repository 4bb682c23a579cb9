using System.Diagnostics;
using OpenTelemetry;
using OpenTelemetry.Trace;

namespace Contract;

// Prints the spans of Npgsql that OpenTelemetry would export.
internal sealed class DriverSpans : BaseExporter<Activity>
{
    // This sampler also records a span whose parent is not sampled, so it is harder to satisfy than the default.
    public static TracerProvider Trace() => Sdk.CreateTracerProviderBuilder()
        .AddSource("Npgsql")
        .SetSampler(new AlwaysOnSampler())
        .AddProcessor(new SimpleActivityExportProcessor(new DriverSpans()))
        .Build();

    public override ExportResult Export(in Batch<Activity> batch)
    {
        foreach (var span in batch)
        {
            Output.Print(new { driver_span = span.DisplayName });
        }
        return ExportResult.Success;
    }
}
