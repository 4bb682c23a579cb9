package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

const driverScope = "driver"

type line map[string]any

func emit(l line) {
	fmt.Println(string(must(json.Marshal(l))))
}

var fieldNames = map[string]string{
	"queue": "queue", "event_id": "eventId", "event_type": "eventType", "aggregate_type": "aggregateType",
	"aggregate_id": "aggregateId", "attempt": "attempt", "error": "error",
}

type printedLog struct{ attributes []slog.Attr }

func (printedLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }
func (l printedLog) WithGroup(string) slog.Handler                  { return l }

func (l printedLog) WithAttrs(attributes []slog.Attr) slog.Handler {
	return printedLog{slices.Concat(l.attributes, attributes)}
}

func (l printedLog) Handle(_ context.Context, record slog.Record) error {
	if record.Level == slog.LevelInfo {
		emit(line{"info": record.Message})
		return nil
	}
	entry := line{"log": "warning", "text": record.Message}
	if record.Level == slog.LevelError {
		entry["log"] = "error"
	}
	record.AddAttrs(l.attributes...)
	for field := range record.Attrs {
		if name, ok := fieldNames[field.Key]; ok {
			entry[name] = field.Value.String()
		}
	}
	emit(entry)
	return nil
}

func attributesOf(attributes []attribute.KeyValue) line {
	all := line{}
	for _, each := range attributes {
		all[string(each.Key)] = each.Value.AsInterface()
	}
	return all
}

var tracers = sdktrace.NewTracerProvider(sdktrace.WithSyncer(printedSpans{}))

type printedSpans struct{}

func (printedSpans) Shutdown(context.Context) error { return nil }

func (printedSpans) ExportSpans(_ context.Context, spans []sdktrace.ReadOnlySpan) error {
	for _, span := range spans {
		if span.InstrumentationScope().Name == driverScope {
			emit(line{"driver_span": span.Name()})
			continue
		}
		links := []string{}
		for _, link := range span.Links() {
			links = append(links, link.SpanContext.TraceID().String())
		}
		emit(line{
			"span": span.Name(), "trace": span.SpanContext().TraceID().String(), "links": links,
			"failed": span.Status().Code == codes.Error, "attributes": attributesOf(span.Attributes()),
		})
	}
	return nil
}

// queryTracer gives each statement a span, through the interface that pgx's instrumentations use.
type queryTracer struct{}

func (queryTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	ctx, _ = tracers.Tracer(driverScope).Start(ctx, query.SQL)
	return ctx
}

func (queryTracer) TraceQueryEnd(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryEndData) {
	trace.SpanFromContext(ctx).End()
}

// printedMeters prints each measurement, which the SDK would aggregate.
type printedMeters struct{ noop.MeterProvider }

func (printedMeters) Meter(string, ...metric.MeterOption) metric.Meter { return printedMeter{} }

type printedMeter struct{ noop.Meter }

func (printedMeter) Int64Counter(name string, _ ...metric.Int64CounterOption) (metric.Int64Counter, error) {
	return printedCounter{name: name}, nil
}

func (printedMeter) Float64Histogram(name string, _ ...metric.Float64HistogramOption) (metric.Float64Histogram, error) {
	return printedHistogram{name: name}, nil
}

type printedCounter struct {
	noop.Int64Counter
	name string
}

func (c printedCounter) Add(_ context.Context, value int64, options ...metric.AddOption) {
	emitMeasurement(c.name, value, metric.NewAddConfig(options).Attributes())
}

type printedHistogram struct {
	noop.Float64Histogram
	name string
}

func (h printedHistogram) Record(_ context.Context, value float64, options ...metric.RecordOption) {
	emitMeasurement(h.name, value, metric.NewRecordConfig(options).Attributes())
}

func emitMeasurement(name string, value any, attributes attribute.Set) {
	emit(line{"metric": name, "value": value, "attributes": attributesOf(attributes.ToSlice())})
}
