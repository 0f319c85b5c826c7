"""All examples: their files, short runs, and the mathematics of their algorithms."""

from __future__ import annotations

import contextlib
import importlib
import runpy
import sys
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest
import torch

import roleml.essentials as rml
from examples.tools.consensus import draw as consensus_draw
from examples.tools.consensus import main as consensus_main
from examples.tools.table import ACCURACY, EXAMPLES, EXAMPLES_FOLDER, Example, main, table
from examples.tools.table import run as run_example
from roleml.core.role.elements import ElementImplementation
from roleml.library.conductor.peers import PeersConductor
from roleml.library.rounds.clients.answers import Answer
from roleml.simulation import Experiment, Outcome, run
from tests.actors import Actors
from tests.examples import workload
from tests.library.federated.test_rounds import Vector

#: examples with separate tests
APART = {"tutorial", "simulation", "compose", "diloco", "lora", "updates", "rl", "grpo", "pipeline"}


@pytest.fixture(autouse=True)
def apart(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make the folders of examples importable only while they run."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    before = torch.get_num_threads()
    yield
    torch.set_num_threads(before)


def module_of(folder: str, name: str, monkeypatch: pytest.MonkeyPatch) -> types.ModuleType:
    monkeypatch.syspath_prepend(str(EXAMPLES_FOLDER / folder))
    return importlib.import_module(name)


def carry_out(config: str, *commands: str) -> Outcome:
    return run(Experiment.load(EXAMPLES_FOLDER / config).quieter().changed(commands=commands))


def test_every_configuration_is_in_the_table() -> None:
    found = [path for path in EXAMPLES_FOLDER.glob("*/config*.yaml") if path.parent.name not in APART]
    assert sorted(found) == sorted(each.path for each in EXAMPLES)


def test_modules_have_unique_names() -> None:
    names = [path.stem for path in EXAMPLES_FOLDER.glob("*/*.py") if path.parent.name not in APART]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("folder", sorted({each.path.parent.name for each in EXAMPLES}))
def test_every_example_has_a_readme(folder: str) -> None:
    text = (EXAMPLES_FOLDER / folder / "README.md").read_text(encoding="utf-8")
    assert "```mermaid" in text
    for config in (EXAMPLES_FOLDER / folder).glob("config*.yaml"):
        assert f"roleml simulate examples/{folder}/{config.name}" in text
    assert "## Results" in text


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.name)
def test_every_example_runs(example: Example) -> None:
    outcome = carry_out(example.config, example.short)
    assert set(outcome.result) >= {"rounds", "accuracy"}
    assert 0 < outcome.result["accuracy"] <= 1
    assert outcome.bytes_sent > 10_000


@pytest.mark.system
def test_the_table_has_all_runs(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def run_shortly(example: Example, *options: str) -> dict[str, Any]:
        return run_example(example, "-c", example.short, *options)

    monkeypatch.setattr("examples.tools.table.run", run_shortly)
    assert main(["etree", "--embedded-only"]) == 1  # one round is too short
    header, _, row = capsys.readouterr().out.splitlines()
    assert header.split("|")[1].strip() == "example"
    cells = [cell.strip() for cell in row.split("|")[1:-1]]
    assert cells[:5] == ["etree", "embedded", "15", "11", "1"]
    assert 0 < float(cells[5]) < ACCURACY


def test_a_low_accuracy_is_a_failure(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    result = {"rounds": 1, "accuracy": 0.5}
    outcome = {"result": result, "roles": 1, "actors": 1, "seconds": 1, "bytes_sent": 1}
    monkeypatch.setattr("examples.tools.table.run", lambda example, *options: outcome)
    assert main(["gossip", "--embedded-only"]) == 1
    assert "below an accuracy of 0.93: gossip on embedded" in capsys.readouterr().err


def test_the_table_is_aligned() -> None:
    lines = table([["a"] * 8, ["long"] * 8]).splitlines()
    assert len({len(line) for line in lines}) == 1


def test_a_failed_run_without_a_conductor_is_reported(tmp_path: Path) -> None:
    experiment = Experiment.load(EXAMPLES_FOLDER / "fedavg/config-registration.yaml").quieter()
    config: Any = experiment.config
    config["roles"]["server"]["initiator"]["options"]["select_ratio"] = 0.01  # selects none of ten clients
    with pytest.raises(RuntimeError, match="and the relationship 'client' has 10 members"):
        run(experiment)


# the algorithms


def test_fedavg_with_one_local_step_is_centralised_sgd() -> None:
    outcome = run(Experiment.load(Path(__file__).with_name("fedavg-is-sgd.yaml")).quieter())
    central = workload.Linear()
    batches = [workload.batch(client) for client in range(workload.CLIENTS)]
    x, y = (torch.cat(parts) for parts in zip(*batches, strict=True))
    for _ in range(5):
        central.train([(x, y)])
    for name, value in central.get_params().items():
        torch.testing.assert_close(outcome.result[name], value, rtol=0, atol=1e-5)
    moved = workload.Linear().get_params()
    assert any(not torch.allclose(outcome.result[name], moved[name], atol=1e-2) for name in moved)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("config", ["gossip/config.yaml", "adpsgd/config.yaml"])
def test_the_models_of_peers_approach_each_other(config: str) -> None:
    short, long = (carry_out(config, f"start --num_rounds {n}").result for n in (1, 6))
    assert short["spread_before"] == long["spread_before"] > 0.1
    assert long["spread_after"] < short["spread_after"] < short["spread_before"]


def test_consensus_is_drawn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    drawn: dict[str, Any] = {}

    def draw(spreads: Any, file: Path) -> None:
        drawn.update(spreads)
        consensus_draw(spreads, file)

    monkeypatch.setattr("examples.tools.consensus.draw", draw)
    assert consensus_main(["--rounds", "1", "--output", str(tmp_path / "new" / "plot.png")]) == 0
    assert (tmp_path / "new" / "plot.png").stat().st_size > 10_000
    assert set(drawn) == {"gossip learning", "AD-PSGD"}
    assert "gossip learning: from 0.1242 to" in capsys.readouterr().out


def test_the_helper_scripts_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(EXAMPLES_FOLDER / "tools/sample_data.py"), run_name="__main__")
    assert {path.name for path in tmp_path.iterdir()} == {
        "notes",
        "patients.csv",
        "photos",
        "tickets.csv",
        "meters",
        "pumps",
        "new-pumps",
    }

    monkeypatch.setattr(sys, "argv", ["consensus.py", "--rounds", "1", "--output", "plot.png"])
    with pytest.raises(SystemExit) as exit_info:
        runpy.run_path(str(EXAMPLES_FOLDER / "tools/consensus.py"), run_name="__main__")
    assert exit_info.value.code == 0
    assert (tmp_path / "plot.png").stat().st_size > 10_000


class Source(rml.Role):
    """A member of the ring, with fixed gradients instead of a trainer."""

    def __init__(self, gradients: torch.Tensor) -> None:
        super().__init__()
        self.gradients = gradients
        self.applied: torch.Tensor | None = None

    @rml.Task(expand=True)
    def compute_gradients(self, _: rml.RoleInstanceID) -> torch.Tensor:
        return self.gradients

    @rml.Service(expand=True)
    def apply_gradients(self, _: rml.RoleInstanceID, update: torch.Tensor) -> None:
        self.applied = update


class Steps(rml.Role):
    pass


@pytest.mark.parametrize("n", range(2, 11))
def test_all_reduce_gives_the_mean_of_the_gradients(n: int, monkeypatch: pytest.MonkeyPatch) -> None:
    allreduce = module_of("allreduce", "allreduce", monkeypatch)
    gradients = [torch.randn(23, generator=torch.Generator().manual_seed(i)) for i in range(n)]
    copies = [each.clone() for each in gradients]
    sources, steps = [Source(each) for each in gradients], Steps()
    actors = Actors()
    try:
        for i in range(n):
            member = allreduce.AllReduceAggregator(i, n, "compute-gradients", "apply-gradients", "trainer")
            name = f"member{i}"
            following = f"member{(i + 1) % n}/aggregator"
            actor = actors.make(
                name,
                {"trainer": sources[i], "aggregator": member},
                relationships={"peer-aggregator": [following]},
            )
            for element, function in (("split_op", allreduce.split_gradients), ("recover_op", torch.cat)):
                actor.implement_element("aggregator", element, ElementImplementation(constructor=function))
            actor.start()
        actors.start("global", {"steps": steps})
        ring = [rml.RoleInstanceID(f"member{i}", "aggregator") for i in range(n)]
        sequence = ["scatter-reduce-initialize", *["scatter-reduce-step"] * (n - 1)]
        sequence += ["all-gather-initialize", *["all-gather-step"] * (n - 1), "all-reduce-finished"]
        for channel in sequence:
            steps.call_group(ring, channel)
    finally:
        actors.stop()
    mean = torch.stack(copies).mean(dim=0)
    for source, copy in zip(sources, copies, strict=True):
        assert source.applied is not None
        torch.testing.assert_close(source.applied, mean)
        torch.testing.assert_close(source.gradients, copy)  # unchanged, since they are passed by reference


def test_fedbuff_refuses_noise_that_it_would_not_add(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = ["delta", {"clip": {"norm": 1}}, {"noise": {"epsilon": 0.01}}]
    with pytest.raises(ValueError, match=r"noise.* acts on the mean of a round"):
        module_of("fedbuff", "fedbuff", monkeypatch).BufferedServer(updates=steps)


def test_fedbuff_matches_the_paper_with_stale_and_failed_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    """Client N moves the weight by N, and the third one fails. Each answers when it has waited longest."""
    fedbuff = module_of("fedbuff", "fedbuff", monkeypatch)
    clients = [rml.RoleInstanceID(f"c{n}", "trainer") for n in (1, 2, 3, 4)]

    class Calls(contextlib.nullcontext):
        missing: dict[Any, Any] = {}

        def ask(self, messages: Any) -> None:
            self.missing |= messages
            assert len(self.missing) <= 3

        def until(self, _: Any) -> Iterator[Answer]:
            message = self.missing.pop(client := next(iter(self.missing)))
            change = np.nan if client == clients[2] else clients.index(client) + 1
            order.append(clients.index(client) + 1)
            yield Answer(
                client, message, {"update": {"w": message.payloads["update"]["w"] + change}, "data_size": 9}
            )

        def cancel_absent(self) -> None:
            pass

    order: list[int] = []
    model, calls = Vector(), Calls()
    calls.enter_result = calls
    server = fedbuff.BufferedServer(buffer_size=2, concurrency=3, server_lr=0.5)
    server.model, server.dataset, server.step_completed = lambda: model, list, Mock()
    server.pool.all, server.pool.calls = lambda: frozenset(clients), lambda _: calls
    monkeypatch.setattr(fedbuff.random, "sample", lambda idle, number: idle[:number])
    result = server.run(None, num_steps=3)

    assert order == [1, 2, 3, 1, 2, 4, 1]
    stale = [[(1, 0), (2, 0)], [(1, 1), (2, 0)], [(4, 1), (1, 1)]]  # the change and staleness of each update
    right = sum(0.5 * np.mean([change / np.sqrt(1 + age) for change, age in buffer]) for buffer in stale)
    assert (result["accuracy"], result["max_staleness"]) == (pytest.approx(right), 1)


def test_split_learning_gives_the_same_weights_as_training_the_whole_model(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    split = module_of("split", "splitlearning", monkeypatch)
    batches = [(torch.randn(16, 64), torch.randint(0, 10, (16,))) for _ in range(5)]
    lower, upper = split.LowerHalf(lr=0.2), split.UpperHalf(lr=0.2)
    whole = torch.nn.Sequential(*split.LowerHalf().module, split.UpperHalf().module)
    optimizer = torch.optim.SGD(whole.parameters(), lr=0.2)
    for x, y in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(whole(x), y).backward()
        optimizer.step()

    class Data:
        def __iter__(self) -> Iterator[Any]:
            return iter(batches)

        def __len__(self) -> int:
            return len(batches)

        def __getitem__(self, index: int) -> Any:
            return batches[index]

    actors = Actors()
    try:
        server = actors.make("server", {"server": split.SplitServer()})
        server.implement_element("server", "layers", ElementImplementation(impl=upper))
        server.start()
        client_role = split.SplitClient()
        client = actors.make("client", {"client": client_role}, relationships={"server": ["server/server"]})
        for element, impl in (("layers", lower), ("dataset", Data()), ("dataset_test", Data())):
            client.implement_element("client", element, ElementImplementation(impl=impl))
        client.start()
        probe = Steps()
        actors.start("probe", {"probe": probe})
        probe.call_task(rml.RoleInstanceID("client", "client"), "train").result()
    finally:
        actors.stop()
    trained = [*lower.module.parameters(), *upper.module.parameters()]
    for ours, theirs in zip(trained, whole.parameters(), strict=True):
        torch.testing.assert_close(ours, theirs, rtol=0, atol=1e-5)


def test_vertical_learning_equals_pooled_training_and_reveals_the_labels(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    vertical = module_of("vertical", "vertical", monkeypatch)
    x, y = torch.tensor(vertical.digit_columns(0, 1)), torch.tensor(vertical.digit_labels())
    pooled = torch.zeros(64, 10, dtype=torch.float64, requires_grad=True)
    optimizer = torch.optim.SGD([pooled], lr=0.5)
    for rows in torch.tensor(vertical.TRAINING_ROWS).split(60):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(x[rows] @ pooled, y[rows]).backward()
        optimizer.step()
    weights, guessed = {}, {}

    class Curious(vertical.Party):
        @rml.Service(expand=True)
        def backward(self, caller: Any, rows: Any, gradient: Any) -> None:
            super().backward(caller, rows, gradient)
            weights[self.id] = torch.tensor(self.weights)
            guessed.update(zip(rows, gradient.argmin(axis=1), strict=True))

    monkeypatch.setattr(vertical, "Party", Curious)
    carry_out("vertical/config.yaml", "call owner train epochs=1")
    joined = torch.cat([weights[party] for party in sorted(weights)])
    torch.testing.assert_close(joined, pooled, rtol=0, atol=1e-10)
    assert guessed == {row: int(y[row]) for row in vertical.TRAINING_ROWS}


def test_no_update_is_lost_while_an_edge_moves() -> None:
    result = carry_out("moving/config.yaml", "start --num_rounds 6 --move_after 2").result
    assert result["updates"] == 6 * 10
    assert result["served_before_the_move"] >= 3


@pytest.mark.parametrize("returns", [False, True])
def test_gossip_goes_on_without_a_lost_peer_and_starts_it_again_at_its_return(returns: bool) -> None:
    running = [[0, 2.5], [4, None]] if returns else [[0, 2.5]]
    slow = {"seconds": {"train": 1}}
    devices = {"peer3": {**slow, "running": running}, "peer([^3]|10)": slow}
    experiment = Experiment.load(EXAMPLES_FOLDER / "gossip/config.yaml").quieter()
    outcome = run(experiment.changed(commands=["start --num_rounds 4"], devices=devices, clock="virtual"))
    assert outcome.result["spread_after"] < outcome.result["spread_before"] / 2
    lacks_peer = "the result lacks the peers that were lost: peer3/coordinator" in outcome.warnings
    assert lacks_peer != returns


def test_the_models_that_a_conductor_measures_are_not_in_the_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    gossip = next(each for each in EXAMPLES if each.path.parent.name == "gossip")
    measure = PeersConductor._spread

    def only_first(self: PeersConductor) -> float:
        """Measure before the peers begin: they would pass on more models while the Conductor is busy."""
        return 0.0 if self.spreads else max(measure(self) for _ in range(200))

    monkeypatch.setattr(PeersConductor, "_spread", only_first)
    fetched_bytes = 200 * 10 * 10_000  # ten models of more than 10 kB
    assert 0 < carry_out(gossip.config, gossip.short).bytes_sent < fetched_bytes
