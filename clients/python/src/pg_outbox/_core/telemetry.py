"""The logger, traces, metrics and Sentry. OpenTelemetry and Sentry are used only if the application imports them."""

import logging
import re
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cache
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .message import Message

logger = logging.getLogger("pg_outbox")

_SCOPE = "pg-outbox-client"
_SUPPRESS = "suppress_instrumentation"
_TRACE_HEADERS = ("traceparent", "tracestate")
_TRACEPARENT = re.compile(r"00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")
_BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]


class _OpenTelemetry:
    """The API's tracer and instruments also follow a provider that the application sets later."""

    def __init__(self) -> None:
        from opentelemetry import context, metrics, trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self.context, self.trace = context, trace
        self.propagator = TraceContextTextMapPropagator()
        self.tracer = trace.get_tracer(_SCOPE)
        meter = metrics.get_meter(_SCOPE)
        self.consumed = meter.create_counter("messaging.client.consumed.messages", "{message}")
        self.duration = meter.create_histogram(
            "messaging.process.duration", "s", explicit_bucket_boundaries_advisory=_BUCKETS
        )


@cache
def _load() -> _OpenTelemetry | None:
    """Another package can have imported an old API, and that must not make enqueue() fail."""
    try:
        return _OpenTelemetry()
    except (ImportError, AttributeError, TypeError) as error:
        logger.warning("there are no traces or metrics, because they need opentelemetry-api 1.30 or newer: %s", error)
        return None


def _open_telemetry() -> _OpenTelemetry | None:
    return _load() if "opentelemetry.context" in sys.modules else None


def _current_trace() -> dict[str, str]:
    headers: dict[str, str] = {}
    if api := _open_telemetry():
        api.propagator.inject(headers)
    return headers


def _trace_of(message: "Message") -> dict[str, str]:
    if "traceparent" not in message.headers_json:
        return {}
    return {name: str(value) for name, value in message.headers().items() if name in _TRACE_HEADERS}


def with_trace(headers: Mapping[str, str]) -> dict[str, str]:
    """Adds the current trace to an event's headers, unless they name one."""
    has_trace = any(name.lower() in _TRACE_HEADERS for name in headers)
    return {**headers} if has_trace else {**headers, **_current_trace()}


def traceparent_for(messages: Sequence["Message"]) -> str | None:
    """Returns the trace that a handler's events continue. PostgreSQL would refuse an invalid one."""
    trace = _current_trace() or (_trace_of(messages[0]) if len(messages) == 1 else {})
    traceparent = trace.get("traceparent", "")
    return traceparent if _TRACEPARENT.fullmatch(traceparent) else None


def _attributes_of(queue: str) -> dict[str, Any]:
    return {
        "messaging.system": "outbox",
        "messaging.destination.name": queue,
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
    }


def count_consumed(queue: str, count: int) -> None:
    """Call it for messages that are handled or have lost an attempt, so that a halved batch counts once."""
    if api := _open_telemetry():
        api.consumed.add(count, _attributes_of(queue))


class Observation:
    """The span and the duration of an attempt. The span stays current for the rest of the caller's context."""

    def __init__(self, api: _OpenTelemetry, queue: str, messages: Sequence["Message"], *, is_batch: bool) -> None:
        self._api: _OpenTelemetry | None = api
        self._began_at = time.monotonic()
        self._attributes = _attributes_of(queue)
        traces = [api.propagator.extract(_trace_of(message)) for message in messages]
        if is_batch:
            parent = api.context.Context()
            attributes = self._attributes | {"messaging.batch.message_count": len(messages)}
            producers = [api.trace.get_current_span(trace).get_span_context() for trace in traces]
            links = [api.trace.Link(producer) for producer in producers if producer.is_valid]
        else:
            parent, links = traces[0], []
            attributes = self._attributes | {"messaging.message.id": messages[0].id}
        self._span = api.tracer.start_span(f"process {queue}", parent, api.trace.SpanKind.CONSUMER, attributes, links)
        api.context.attach(api.trace.set_span_in_context(self._span, parent))

    def end(self, error: BaseException | None, *, has_begun: bool) -> None:
        """Only the first call counts. An attempt that has not reached its handler is not measured."""
        api, self._api = self._api, None
        if not api:
            return
        failure = {} if error is None else {"error.type": type(error).__qualname__}
        if error is not None:
            self._span.set_attributes(failure)
            self._span.set_status(api.trace.StatusCode.ERROR)
            with suppress(BaseException):
                self._span.record_exception(error)
        self._span.end()
        if has_begun:
            api.duration.record(time.monotonic() - self._began_at, self._attributes | failure)


def observe(queue: str, messages: Sequence["Message"], *, is_batch: bool) -> Observation | None:
    api = _open_telemetry()
    return Observation(api, queue, messages, is_batch=is_batch) if api else None


@contextmanager
def untraced() -> Iterator[None]:
    """Most instrumentations obey the key, with any sampler. The default sampler also obeys the parent."""
    api = _open_telemetry()
    token = None
    if api:
        unsampled = api.trace.NonRecordingSpan(api.trace.SpanContext(2**128 - 1, 1, is_remote=False))
        parent = api.trace.set_span_in_context(unsampled)
        token = api.context.attach(api.context.set_value(_SUPPRESS, True, parent))
    try:
        with own_sentry_scope():
            if sentry := sys.modules.get("sentry_sdk"):
                sentry.continue_trace({"sentry-trace": f"{'f' * 32}-{'f' * 16}-0"})
            yield
    finally:
        if api and token:
            api.context.detach(token)


def is_untraced() -> bool:
    api = _open_telemetry()
    return bool(api and api.context.get_value(_SUPPRESS))


def own_sentry_scope() -> AbstractContextManager[object]:
    """Otherwise all handlers share Sentry's user, tags and breadcrumbs. Sentry 1 has no such scope."""
    scope: Any = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", nullcontext)
    return scope()  # type: ignore[no-any-return]


def report(error: BaseException) -> None:
    """Sentry 3 does not read the log by default. If Sentry has read it, it drops this duplicate."""
    if sentry := sys.modules.get("sentry_sdk"):
        sentry.capture_exception(error)
