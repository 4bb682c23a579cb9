package worker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2/internal/codec"
	"pgoutbox.invalid/outbox/v2/internal/core"
)

const scope = "pg-outbox-client"

// telemetry follows OpenTelemetry's conventions for messaging.
type telemetry struct {
	tracer     trace.Tracer
	consumed   metric.Int64Counter
	duration   metric.Float64Histogram
	spanName   string
	hasBatches bool
	attributes []attribute.KeyValue
	measured   metric.MeasurementOption // has the attributes
}

func newTelemetry(config Config) *telemetry {
	meter := config.Meters.Meter(scope, metric.WithInstrumentationVersion(config.Version))
	consumed, counterErr := meter.Int64Counter("messaging.client.consumed.messages", metric.WithUnit("{message}"))
	duration, histogramErr := meter.Float64Histogram("messaging.process.duration", metric.WithUnit("s"),
		metric.WithExplicitBucketBoundaries(0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10))
	if err := errors.Join(counterErr, histogramErr); err != nil {
		otel.Handle(err)
		consumed, duration = noop.Int64Counter{}, noop.Float64Histogram{}
	}
	attributes := []attribute.KeyValue{
		attribute.String("messaging.system", "outbox"),
		attribute.String("messaging.destination.name", config.Queue),
		attribute.String("messaging.operation.name", "process"),
		attribute.String("messaging.operation.type", "process"),
	}
	return &telemetry{
		tracer:     config.Tracers.Tracer(scope, trace.WithInstrumentationVersion(config.Version)),
		consumed:   consumed,
		duration:   duration,
		spanName:   "process " + config.Queue,
		hasBatches: config.BatchSize > 0,
		attributes: attributes,
		measured:   metric.WithAttributeSet(attribute.NewSet(slices.Clone(attributes)...)),
	}
}

// start puts a message's span into its producer's trace. A batch's span has a trace of its own, and links.
func (t *telemetry) start(ctx context.Context, messages []core.Message) (context.Context, trace.Span) {
	var parent trace.SpanContext
	var links []trace.Link
	detail := attribute.Int("messaging.batch.message_count", len(messages))
	if t.hasBatches {
		for _, m := range messages {
			if producer := producerOf(m); producer.IsValid() {
				links = append(links, trace.Link{SpanContext: producer})
			}
		}
	} else {
		parent, detail = producerOf(messages[0]), attribute.String("messaging.message.id", messages[0].ID)
	}
	return t.tracer.Start(trace.ContextWithSpanContext(ctx, parent), t.spanName,
		trace.WithSpanKind(trace.SpanKindConsumer), trace.WithLinks(links...),
		trace.WithAttributes(t.attributes...), trace.WithAttributes(detail))
}

func producerOf(m core.Message) trace.SpanContext {
	if !strings.Contains(m.Headers, "traceparent") {
		return trace.SpanContext{}
	}
	headers, _ := codec.Headers(m) // The attempt reports unreadable headers.
	ctx := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier(headers))
	return trace.SpanContextFromContext(ctx)
}

// end does not measure an attempt that has not reached its handler.
func (t *telemetry) end(a *attempt, f *failure) {
	options := []metric.RecordOption{t.measured}
	if f != nil {
		errorType := attribute.String("error.type", fmt.Sprintf("%T", f.err))
		options = append(options, metric.WithAttributes(errorType))
		a.span.SetAttributes(errorType)
		a.span.SetStatus(codes.Error, strings.ToValidUTF8(f.verdict.Error, "?"))
		a.span.RecordError(f.err)
	}
	a.span.End()
	if !a.beganAt.IsZero() {
		t.duration.Record(context.WithoutCancel(a.ctx), time.Since(a.beganAt).Seconds(), options...)
	}
}

// countConsumed is for messages that are handled or have lost an attempt, so that a halved batch counts once.
func (t *telemetry) countConsumed(a *attempt) {
	t.consumed.Add(context.WithoutCancel(a.ctx), int64(len(a.messages)), t.measured)
}

// traceparentOf returns the trace that the events of an attempt continue, or "".
func traceparentOf(ctx context.Context) string {
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, carrier)
	return carrier["traceparent"]
}

var unsampled = trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{1}})

// untraced keeps an instrumented driver from tracing polls. The default sampler follows this parent.
func untraced(ctx context.Context) context.Context {
	return trace.ContextWithSpanContext(ctx, unsampled)
}
