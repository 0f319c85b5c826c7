"""Traces with a span for each call, and a child span for its handler."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import roleml.essentials as rml
from roleml.core.actor.tracing import OpenTelemetryTracing
from roleml.core.role.types import Message
from roleml.federated.training import experiment_of
from roleml.messaging.envelope import Kind
from roleml.simulation import Experiment, run
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until


@pytest.fixture(scope="module")
def exporter() -> InMemorySpanExporter:
    """The exporter of the process. OpenTelemetry allows setting the provider only once."""
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    return exporter


@pytest.fixture
def spans(exporter: InMemorySpanExporter) -> InMemorySpanExporter:
    exporter.clear()
    return exporter


@pytest.fixture
def actors(spans: InMemorySpanExporter) -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


class Trainer(rml.Role):
    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID) -> str:
        return "update"

    @rml.Service(expand=True)
    def fail(self, _: rml.RoleInstanceID) -> None:
        raise ValueError("no data")


class Server(rml.Role):
    @rml.Task(expand=True)
    def run(self, _: rml.RoleInstanceID) -> Any:
        return self.call_task("trainer", "train").result(DEADLINE_S)


def named(spans: InMemorySpanExporter, number: int) -> dict[tuple[str, SpanKind], ReadableSpan]:
    wait_until(lambda: len(spans.get_finished_spans()) >= number)
    return {(span.name, span.kind): span for span in spans.get_finished_spans()}


def parent(span: ReadableSpan) -> int | None:
    return span.parent.span_id if span.parent else None


@pytest.mark.parametrize("traced", [True, False])
def test_a_trace_continues_from_actor_to_actor(
    actors: Actors, spans: InMemorySpanExporter, traced: bool
) -> None:
    probe = Probe()
    actors.start("client", {"trainer": Trainer()}, tracing=traced)
    trainer = {"trainer": ["client/trainer"]}
    actors.start("server", {"server": Server()}, relationships=trainer, tracing=traced)
    actors.start("caller", {"probe": probe}, tracing=traced)
    assert probe.call_task(at("server/server"), "run").result(DEADLINE_S) == "update"
    if not traced:
        assert spans.get_finished_spans() == ()
        return
    found = named(spans, 4)
    asked, ran = found["server.run", SpanKind.PRODUCER], found["server.run", SpanKind.CONSUMER]
    asked_next, trained = found["trainer.train", SpanKind.PRODUCER], found["trainer.train", SpanKind.CONSUMER]
    assert parent(asked) is None
    assert [parent(span) for span in (ran, asked_next, trained)] == [
        span.context.span_id for span in (asked, ran, asked_next)
    ]
    assert len({span.context.trace_id for span in found.values()}) == 1
    assert dict(trained.attributes or {}) == {
        "roleml.kind": "task",
        "roleml.source": "server/server",
        "roleml.target": "client/trainer",
        "roleml.channel": "train",
    }


def test_an_error_of_a_handler_is_recorded_in_both_spans(actors: Actors, spans: InMemorySpanExporter) -> None:
    probe = Probe()
    actors.start("client", {"trainer": Trainer()}, tracing=True)
    actors.start("caller", {"probe": probe}, tracing=True)
    with pytest.raises(rml.HandlerError):
        probe.call(at("client/trainer"), "fail")
    found = named(spans, 2)
    for kind in (SpanKind.CLIENT, SpanKind.SERVER):
        span = found["trainer.fail", kind]
        assert span.status.status_code is StatusCode.ERROR
        assert "no data" in str(dict(span.events[0].attributes or {})["exception.message"])


def test_a_group_call_is_one_span_with_a_child_for_each_member(
    actors: Actors, spans: InMemorySpanExporter
) -> None:
    probe = Probe()
    for name in ("a", "b"):
        actors.start(name, {"trainer": Trainer()}, tracing=True)
    caller = actors.start("caller", {"probe": probe}, tracing=True)
    results: list[Any] = []
    members = [at("a/trainer"), at("b/trainer")]
    caller.call_task_group(
        "probe", members, "train", message=Message.empty(), on_result=lambda who, task: results.append(who)
    )
    wait_until(lambda: len(results) == 2 and len(spans.get_finished_spans()) == 3)
    (group,) = [span for span in spans.get_finished_spans() if span.kind is SpanKind.PRODUCER]
    below = [span for span in spans.get_finished_spans() if span.kind is SpanKind.CONSUMER]
    assert (group.attributes or {})["roleml.targets"] == ("a/trainer", "b/trainer")
    assert [parent(span) for span in below] == [group.context.span_id] * 2


def test_an_invalid_trace_header_begins_a_new_trace(spans: InMemorySpanExporter) -> None:
    tracing = OpenTelemetryTracing()
    for text in ("garbage", "00-" + "0" * 32 + "-" + "0" * 16 + "-01", "x" * 5000):
        with tracing.serving(Kind.SERVICE, ("a", "r"), ("b", "r"), "c", text):
            pass
    assert [parent(span) for span in spans.get_finished_spans()] == [None] * 3


def test_the_error_for_a_missing_package_says_how_to_install_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    with pytest.raises(ModuleNotFoundError, match=r"pip install .roleml\[otel\]"):
        OpenTelemetryTracing()


@pytest.mark.parametrize(
    ("variable", "text", "name"),
    [
        ("OTEL_SERVICE_NAME", "", "roleml"),
        ("OTEL_RESOURCE_ATTRIBUTES", "site=lab", "roleml"),
        ("OTEL_SERVICE_NAME", "mine", "mine"),
        ("OTEL_RESOURCE_ATTRIBUTES", "site=lab,service.name=mine", "mine"),
    ],
)
def test_the_service_is_named_roleml_unless_the_user_names_it(
    monkeypatch: pytest.MonkeyPatch, variable: str, text: str, name: str
) -> None:
    for each in ("OTEL_SERVICE_NAME", "OTEL_RESOURCE_ATTRIBUTES"):
        monkeypatch.setenv(each, text if each == variable else "")
    provided: list[TracerProvider] = []
    monkeypatch.setattr(
        "opentelemetry.exporter.otlp.proto.http.trace_exporter.OTLPSpanExporter", InMemorySpanExporter
    )
    monkeypatch.setattr(trace, "get_tracer_provider", trace.ProxyTracerProvider)
    monkeypatch.setattr(trace, "set_tracer_provider", provided.append)
    OpenTelemetryTracing()
    (provider,) = provided
    provider.shutdown()
    assert provider.resource.attributes["service.name"] == name


class Halver(rml.Role):
    @rml.Task(expand=True)
    def halve(self, _: rml.RoleInstanceID, data: bytes) -> bytes:
        return data[::2]


def test_the_span_of_a_call_has_the_figures_of_the_account(
    actors: Actors, spans: InMemorySpanExporter
) -> None:
    probe = Probe()
    for name in "ab":
        actors.start(name, {"halver": Halver()})
    actors.start("caller", {"probe": probe}, tracing=True)
    with rml.measuring():
        probe.call_task_group([at("a/halver"), at("b/halver")], "halve", payloads={"data": bytes(100)})
    found = dict(named(spans, 1)["halver.halve", SpanKind.PRODUCER].attributes or {})
    assert (found["roleml.request_bytes"], found["roleml.reply_bytes"]) == (200, 100)
    assert found["roleml.measurement"] is True
    assert "roleml.seconds.computing" in found


@pytest.mark.first_rows(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"architecture": "hierarchy"},
        {"architecture": "async"},
        {"architecture": "gossip"},
        pytest.param({"model": "trees"}, marks=pytest.mark.extra),
        pytest.param({"model": "trees", "algorithm": "bagging"}, marks=pytest.mark.extra),
    ],
    ids=lambda options: "-".join(options.values()) or "server",
)
def test_each_round_has_a_trace_of_its_own(
    spans: InMemorySpanExporter, options: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    short = experiment_of(**{"model": "mlp", "data": "digits", "clients": 4, "rounds": 3, **options}).short
    settings = {**short.get("experiment", {}), "actor": {"tracing": True}}
    run(Experiment(tmp_path / "traced.yaml", {**short, "experiment": settings}).quieter(), workers=1)

    finished = spans.get_finished_spans()
    rounds = [span for span in finished if "roleml.round" in (span.attributes or {})]
    numbers = {span.context.trace_id: (span.attributes or {})["roleml.round"] for span in rounds}
    roots = [span for span in rounds if span.parent is None]
    assert len(roots) == 3
    assert sorted(numbers.values()) == [1, 2, 3]
    (whole,) = {span.context.trace_id for span in finished if span.name.endswith(".run")}
    assert whole not in numbers
    assert whole in {link.context.trace_id for root in roots for link in root.links}
    at_clients = [
        span for span in finished if str((span.attributes or {}).get("roleml.target")).startswith("client")
    ]
    assert {span.context.trace_id for span in at_clients} >= numbers.keys()
    assert {span.context.trace_id for span in at_clients if ".train" in span.name} <= numbers.keys()
