"""Prints the library's log, spans and measurements as the common suite reads them."""

import json
import logging
import os
from contextlib import nullcontext, suppress
from typing import Any

import psycopg
from opentelemetry import metrics, trace
from opentelemetry.instrumentation.utils import is_instrumentation_enabled
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider

FIELDS = {
    "queue": "queue",
    "event_id": "eventId",
    "event_type": "eventType",
    "aggregate_type": "aggregateType",
    "aggregate_id": "aggregateId",
    "attempt": "attempt",
}


def emit(**line: object) -> None:
    os.write(1, f"{json.dumps(line)}\n".encode())


class Log(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno < logging.WARNING:
            emit(info=record.getMessage())
            return
        fields = {name: vars(record)[field] for field, name in FIELDS.items() if field in vars(record)}
        if record.exc_info:
            with suppress(SystemExit):
                fields["error"] = str(record.exc_info[1])
        emit(log="error" if record.levelno >= logging.ERROR else "warning", text=record.getMessage(), **fields)


class Spans(SpanProcessor):
    def on_end(self, span: ReadableSpan) -> None:
        if span.instrumentation_scope.name == "driver":
            emit(driver_span=span.name)
            return
        emit(
            span=span.name,
            trace=f"{span.context.trace_id:032x}",
            links=[f"{link.context.trace_id:032x}" for link in span.links],
            failed=not span.status.is_ok,
            attributes=dict(span.attributes),
        )


class Instrument:
    def __init__(self, name: str, *_: object, **__: object) -> None:
        self.name = name

    def record(self, value: float, attributes: dict[str, Any], *_: object) -> None:
        emit(metric=self.name, value=value, attributes=attributes)

    add = record


class Meter(metrics.NoOpMeter):
    create_counter = create_histogram = Instrument


class Meters(metrics.MeterProvider):
    def get_meter(self, name: str, *_: object, **__: object) -> Meter:
        return Meter(name)


def install() -> None:
    logging.getLogger("pg_outbox").addHandler(Log())
    logging.getLogger("pg_outbox").setLevel(logging.INFO)
    provider = TracerProvider()
    provider.add_span_processor(Spans())
    trace.set_tracer_provider(provider)
    metrics.set_meter_provider(Meters())


def trace_psycopg() -> None:
    """conda-forge lacks psycopg's instrumentation. This one asks the same question, and also sees our own cursors."""
    tracer, execute = trace.get_tracer("driver"), psycopg.Cursor.execute

    def traced(*arguments: Any, **options: Any) -> Any:
        with tracer.start_as_current_span("execute") if is_instrumentation_enabled() else nullcontext():
            return execute(*arguments, **options)

    psycopg.Cursor.execute = traced
