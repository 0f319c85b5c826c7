"""An annotation may name a later class, or an import for type checkers.

Unlike all others, this file has no `__future__` import, which would turn its annotations into strings.
"""

import functools
import inspect
import pickle
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, NamedTuple, Protocol

import numpy as np
import pytest

import roleml.essentials as rml
from roleml import federated
from roleml.cli.main import main
from roleml.messaging.codec import Codec, register_dataclass, register_named_tuple
from roleml.messaging.exceptions import EncodeError
from roleml.shared.cli import RuntimeCLI
from roleml.shared.named import as_named
from roleml.shared.signatures import annotations_of, signature_of
from roleml.shared.yaml_files import save_yaml
from roleml.simulation import Experiment, run
from roleml.simulation.virtual.copies import Copies
from roleml.testing import hosted

if TYPE_CHECKING:
    from collections.abc import Sequence
    from os import PathLike

    from numpy.typing import NDArray


def logged(method):
    @functools.wraps(method)
    def wrapper(self, caller, weights: Sequence[float]) -> Weights:
        return method(self, caller, weights)

    return wrapper


class Trainer(rml.Role):
    history: Sequence[Weights]
    trained = rml.Event()
    heard = rml.Event()

    def __init__(self, step: float = 1.0, frozen: Sequence[str] = ()) -> None:
        super().__init__()
        self.step = step

    @rml.Task(expand=True)
    def train(self, caller, weights: Sequence[float]) -> Weights:
        self.trained.emit({"weights": weights})
        return [each + self.step for each in weights]

    @rml.Service(expand=True)
    @logged
    def total(self, caller, weights: Sequence[float]) -> Weights:
        return [sum(weights)]

    @rml.Service()
    def size(self, caller, args: Sequence[str], payloads: Sequence[str]) -> int:
        return len(args)

    @rml.EventHandler("peer", "trained", expand=True)
    def on_trained(self, source, weights: Sequence[float]) -> None:
        self.heard.emit({"weights": weights})


class DoublingTrainer(Trainer):
    def train(self, caller, weights: Sequence[float]) -> Weights:
        return [2 * each for each in super().train(caller, weights)]


class TrainerAPI(Protocol):
    def total(self, weights: Weights) -> Weights: ...


class Server(rml.Role, rml.Runnable):
    answers: ClassVar[Sequence[Weights]] = []

    def run(self) -> None:
        trained = self.call_task("trainer", "train", {"weights": [1.0, 2.0]}).result()
        self.answers[:] = [trained, self.proxy(TrainerAPI, "trainer").total(trained)]


@register_dataclass
@dataclass
class Update:
    weights: Sequence[float]
    scores: Scores | None = None


@register_named_tuple
class Scores(NamedTuple):
    losses: Sequence[float]


Weights = list[float]


def test_the_plain_call_fails_on_this_file() -> None:
    with pytest.raises(NameError, match="Sequence"):
        inspect.signature(Trainer)
    assert signature_of(Trainer).parameters["frozen"].annotation == "Sequence[str]"
    assert annotations_of(Update) == {"weights": "Sequence[float]", "scores": "Scores | None"}
    assert signature_of(TrainerAPI.total).return_annotation == list[float]


def test_each_kind_of_handler_is_called() -> None:
    peer = Trainer()
    with hosted(Trainer(step=2), members={"peer": [peer]}) as trainer:
        assert trainer.call_task("train", {"weights": [1.0]}).result() == [3.0]
        assert trainer.call("total", {"weights": [1.0, 2.0]}) == [3.0]
        assert trainer.call("size", {"a": 1, "b": 2}) == 2
        peer.trained.emit({"weights": [5.0]})
        assert trainer.events("heard")[0].args == {"weights": [5.0]}


def write_application(folder: Path, **options) -> str:
    trainer = {"class": f"{__name__}.DoublingTrainer", "options": options}
    server = {"roles": {"server": f"{__name__}.Server"}, "relationships": {"trainer": ["laptop/trainer"]}}
    profiles = [{"name": "laptop", "roles": {"trainer": trainer}}, {"name": "cloud", **server}]
    save_yaml(folder / "app.yaml", {"profiles": profiles})
    return str(folder / "app.yaml")


def test_a_simulation_builds_and_calls_such_roles(tmp_path: Path) -> None:
    run(Experiment.load(write_application(tmp_path, step=3, frozen=["bias"])))
    assert Server.answers == [[8.0, 10.0], [18.0]]


def test_an_option_is_checked_beside_one_whose_type_is_unknown(tmp_path: Path, capsys) -> None:
    assert main(["check", "--strict", write_application(tmp_path, step="large", frozen=["bias"])]) != 0
    assert "'step' of role class DoublingTrainer expects a number" in "".join(capsys.readouterr())


def test_dataclasses_and_named_tuples_are_sent() -> None:
    update = Update([1.0], Scores([0.5]))
    assert Codec().decode(Codec().encode(update)) == update


def test_a_command_gets_its_arguments() -> None:
    def freeze(layer: PathLike, *, others: Sequence[str] = "") -> Weights:
        return [layer, others]

    commands = RuntimeCLI()
    commands.add_command("freeze", freeze, expand_arguments=True)
    assert commands.execute("freeze first --others last") == ["first", "last"]


class Scaled(federated.Algorithm):
    def __init__(self, factor: float = 1.0, layers: Sequence[str] = ()) -> None:
        self.factor = factor

    def next_model(self, before, merged, answers: Sequence[Update], num_clients) -> dict[str, NDArray]:
        return {name: self.factor * each for name, each in merged.items()}


def samples_of(client: int) -> tuple[NDArray, NDArray]:
    inputs = np.random.default_rng(client).normal(size=(80, 2))
    return inputs, (inputs[:, 0] > 0).astype(int)


def read_samples(path: PathLike) -> tuple[NDArray, NDArray]:
    return samples_of(0)


def schedule(round_number: int, steps: Sequence[int] = ()) -> float:
    return 0.5


def make_estimator(penalties: Sequence[float] = ()) -> Sequence[float]:
    from sklearn.linear_model import LogisticRegression

    return LogisticRegression()


@pytest.mark.parametrize(
    ("model", "data", "options"),
    [
        ("mlp", samples_of, {}),
        ("mlp", __file__, {"reader": read_samples}),
        ("mlp", samples_of(0), {"lr": schedule}),
        ("mlp", samples_of(0), {"algorithm": {"type": f"{__name__}.Scaled", "options": {"factor": 1.1}}}),
        ("mlp", samples_of(0), {"algorithm": Scaled}),
        (make_estimator, samples_of(0), {}),
    ],
    ids=["data", "reader", "schedule", "algorithm by name", "algorithm", "model"],
)
def test_train_takes_such_functions_and_classes(tmp_path: Path, model, data, options) -> None:
    result = federated.train(
        model, data, clients=2, rounds=10, quiet=True, output=tmp_path / "run", **options
    )
    assert list(result.predict(np.array([[3.0, 0.0], [-3.0, 0.0]]))) == [1, 0]


def test_a_misspelt_step_of_a_dataclass_is_found(tmp_path: Path) -> None:
    @dataclass
    class Misspelt(federated.Algorithm):
        layers: Sequence[str] = ()

        def next_modle(self, before, merged, answers, num_clients): ...

    federated.train(
        "mlp", samples_of(0), algorithm=Misspelt, clients=2, rounds=1, quiet=True, output=tmp_path / "run"
    )
    assert "did you mean 'next_model'?" in (tmp_path / "run/logs.jsonl").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "send", [Codec(allow_pickle=True).encode, lambda value: pickle.dumps(as_named(value)), Copies().pack]
)
def test_where_cloudpickle_fails_the_error_advises_the_future_import(send) -> None:
    def local(weights: Sequence[float]) -> None: ...

    with pytest.raises((EncodeError, pickle.PicklingError), match="from __future__ import annotations"):
        send(local)
