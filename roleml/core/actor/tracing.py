"""Tracing with OpenTelemetry: a trace for each round, and a span for each call and for its handler."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import roleml
from roleml.messaging.envelope import Address, Kind
from roleml.shared.accounting.notes import MEASUREMENT
from roleml.shared.accounting.scopes import Call, current_purpose
from roleml.shared.extras import install_command


class _CallSpan:
    """The span of a call. It ends with the last reply, and has the bytes and phases from the account."""

    def __init__(self, span: Any) -> None:
        self._span = span
        self._lock = threading.Lock()
        #: the calls without a reply, and the block that sends them
        self._open = 1
        self._bytes: Counter[str] = Counter()
        self._last: Call | None = None

    def follow(self, calls: Sequence[Call]) -> None:
        """Keep the span open until these calls have ended. They have not been sent yet."""
        self._open += len(calls)
        for call in calls:
            call.on_end = self.release

    def release(self, call: Call | None = None) -> None:
        """Note the end of a call, or of the block that has sent them. The last of these ends the span."""
        with self._lock:
            if call is not None:
                self._last = call
                self._bytes["roleml.request_bytes"] += call.request.nbytes
                self._bytes["roleml.reply_bytes"] += call.reply_bytes
            self._open -= 1
            if self._open:
                return
        if self._last is not None:
            seconds: dict[str, float] = {}
            for step in self._last.steps(nested=False):
                name = f"roleml.seconds.{step.phase.replace(' ', '_')}"
                seconds[name] = seconds.get(name, 0.0) + step.seconds
            self._span.set_attributes(
                {**self._bytes, **seconds, "roleml.slowest": "/".join(self._last.target)}
            )
        self._span.end()


class OpenTelemetryTracing:
    """The traces of one actor, recorded with the tracer provider of the process.

    If the process has none, this sets one. It sends to the collector given by the usual environment variables
    (``OTEL_EXPORTER_OTLP_ENDPOINT``).

    Raises:
        ModuleNotFoundError: OpenTelemetry is not installed.
    """

    def __init__(self) -> None:
        try:
            from opentelemetry import trace
            from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
        except ModuleNotFoundError as e:
            raise ModuleNotFoundError(f"tracing needs OpenTelemetry: {install_command('otel')}") from e
        if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            _provide()
        self._kinds = trace.SpanKind
        self._use_span = trace.use_span
        self._current_span = trace.get_current_span
        self._link = trace.Link
        #: the spans of the running blocks of `asking`, by their `traceparent`
        self._asking: dict[str, _CallSpan] = {}
        self._propagator = TraceContextTextMapPropagator()
        self._tracer = trace.get_tracer("roleml", roleml.__version__)

    @contextmanager
    def asking(self, kind: Kind, source: Address, targets: Sequence[Address], channel: str) -> Iterator[str]:
        """Open the span of a call. It lasts through the block, and until the calls that it follows end."""
        several = len({target[1] for target in targets}) != 1
        name = f"{targets[0][1] if targets and not several else 'group'}.{channel}"
        span = self._tracer.start_span(
            name,
            kind=self._kinds.CLIENT if kind is Kind.SERVICE else self._kinds.PRODUCER,
            attributes={
                "roleml.kind": kind.value,
                "roleml.source": "/".join(source),
                "roleml.targets": ["/".join(target) for target in targets],
                "roleml.channel": channel,
            },
        )
        if current_purpose.get() == MEASUREMENT:
            span.set_attribute("roleml.measurement", True)
        followed = _CallSpan(span)
        carrier = {"traceparent": ""}
        try:
            with self._use_span(span):
                self._propagator.inject(carrier)
                self._asking[carrier["traceparent"]] = followed
                yield carrier["traceparent"]
        finally:
            self._asking.pop(carrier["traceparent"], None)
            followed.release()

    def follow(self, trace: str, calls: Sequence[Call]) -> None:
        """Let the span of `trace` take its end, its bytes and its phases from the account's calls."""
        followed = self._asking.get(trace)
        if followed is not None:
            followed.follow(calls)

    @contextmanager
    def round(self, source: Address, number: int, trace: str) -> Iterator[str]:
        """Open a span for work on a round. It is the root of a trace, unless it continues `trace`.

        It has a link to the surrounding span, which is usually that of the run.
        """
        surrounding = self._current_span().get_span_context()
        with self._tracer.start_as_current_span(
            f"{source[1]}.round",
            context=self._propagator.extract({"traceparent": trace}),
            links=[self._link(surrounding)] if surrounding.is_valid else [],
            attributes={"roleml.source": "/".join(source), "roleml.round": number},
        ):
            carrier = {"traceparent": ""}
            self._propagator.inject(carrier)
            yield carrier["traceparent"]

    @contextmanager
    def serving(
        self, kind: Kind, source: Address, target: Address, channel: str, trace: str
    ) -> Iterator[None]:
        """Open the span of a handler, as a child of the call's span. It records exceptions of the handler."""
        parent = self._propagator.extract({"traceparent": trace}) if trace else None
        with self._tracer.start_as_current_span(
            f"{target[1]}.{channel}",
            context=parent,
            kind=self._kinds.SERVER if kind is Kind.SERVICE else self._kinds.CONSUMER,
            attributes={
                "roleml.kind": kind.value,
                "roleml.source": "/".join(source),
                "roleml.target": "/".join(target),
                "roleml.channel": channel,
            },
        ):
            yield


def _provide() -> None:
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import SERVICE_NAME, OTELResourceDetector, Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ModuleNotFoundError as e:
        raise ModuleNotFoundError(
            f"tracing needs the SDK of OpenTelemetry and an exporter: {install_command('otel')}, or set a "
            "tracer provider before the actor is built"
        ) from e
    from opentelemetry import trace

    # The user's name is in OTEL_SERVICE_NAME or OTEL_RESOURCE_ATTRIBUTES.
    name = OTELResourceDetector().detect().attributes.get(SERVICE_NAME)
    resource = Resource.create({SERVICE_NAME: name or "roleml"})
    provider = TracerProvider(resource=resource)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)
