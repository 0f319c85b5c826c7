"""The `frozendict` of Python 3.15 works wherever a dict does. On Python 3.14, these tests use a dict."""

from __future__ import annotations

import builtins
from pathlib import Path

import msgpack
import numpy as np
import pytest

import roleml.essentials as rml
from roleml import federated
from roleml.library.models.entries import Entries
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import EncodeError
from roleml.runs.user_code import own_code
from roleml.shared.named import as_named
from roleml.simulation import Experiment, run

frozen = getattr(builtins, "frozendict", dict)


@pytest.mark.parametrize("value", [frozen(), frozen(b=1, a=[frozen(c=b"d")]), frozen({(1, 2): None})])
def test_it_arrives_with_its_type_and_order(value) -> None:
    assert repr(Codec().decode(Codec().encode(value))) == repr(value)


def test_it_can_be_a_key() -> None:
    key = tuple if frozen is dict else frozen
    value = {key({"a": 1}): {key({"b": 2})}}
    assert Codec().decode(Codec().encode(value)) == value


def test_each_python_reads_one_and_sends_a_dict_without_its_tag() -> None:
    received = Codec().decode(Body(msgpack.packb([msgpack.ExtType(21, b""), "a", 1])))
    assert (type(received), received) == (frozen, {"a": 1})
    assert msgpack.unpackb(Codec().encode({(): 1}).header)[0].code == 12


def test_an_error_names_the_place_within_it() -> None:
    with pytest.raises(EncodeError, match=r"outer\['inner'\]"):
        Codec().encode(frozen(outer=frozen(inner=object())))


def test_a_constant_of_a_script_is_part_of_the_code_of_a_run() -> None:
    def code_with(sizes):
        return own_code(
            [], {"model": as_named(eval("lambda: SIZES", {"__name__": "__main__", "SIZES": sizes}))}
        )

    assert code_with(frozen(width=1)) == code_with(frozen(width=1)) != code_with(frozen(width=2))


class Echo(rml.Role):
    def __init__(self, labels: dict[str, int]) -> None:
        super().__init__()
        self.labels = labels

    @rml.Task()
    def echo(self, caller, args, payloads):
        return frozen(**args, **payloads, **self.labels)


class Asker(rml.Role, rml.Runnable):
    def run(self):
        answer = self.call_task("echo", "echo", frozen(a=1), frozen(b=frozen(c=2))).result()
        return frozen(answer, kept=type(answer) is frozen)


def test_it_serves_as_configuration_message_and_result(tmp_path: Path) -> None:
    echo = frozen({"class": f"{__name__}.Echo", "options": frozen(labels=frozen(d=3))})
    profiles = [
        frozen(name="b", roles=frozen(echo=echo)),
        frozen(name="a", roles=frozen(asker=f"{__name__}.Asker"), relationships=frozen(echo="b/echo")),
    ]
    config = frozen(profiles=profiles, experiment=frozen(result="a/asker"))
    outcome = run(Experiment(tmp_path / "app.yaml", config), record=tmp_path / "run")
    assert outcome.result == {"a": 1, "b": {"c": 2}, "d": 3, "kept": True}


class Mean:
    """A model whose weights and scores are of the type `kind`."""

    kind = dict

    def __init__(self):
        self.mean = np.zeros(2)

    def get_params(self):
        return self.kind(mean=self.mean.copy())

    def set_params(self, params):
        self.mean = np.array(params["mean"])

    def train(self, data, **_):
        for x, _y in data:
            self.mean += 0.1 * (x.mean(axis=0) - self.mean)
        return self.kind(loss=1.0)

    def test(self, data):
        return self.kind(loss=float(sum(((x - self.mean) ** 2).sum() for x, _y in data)))


class FrozenMean(Mean):
    kind = frozen


def samples(seed):
    x = np.random.default_rng(seed).normal(1, size=(40, 2))
    return x, (x[:, 0] > 1).astype(int)


def test_it_serves_as_options_and_data_of_a_training(tmp_path: Path) -> None:
    def train(kind, name):
        return federated.train(
            "mlp",
            kind(north=samples(0), south=samples(1)),
            model_args=kind(hidden=[3]),
            algorithm=kind(type="fedavg", options=kind()),
            rounds=1,
            quiet=True,
            output=tmp_path / name,
        )

    x, _ = samples(2)
    np.testing.assert_array_equal(train(frozen, "frozen").scores(x), train(dict, "plain").scores(x))


def test_it_serves_as_the_weights_and_scores_of_a_model(tmp_path: Path) -> None:
    def train(model):
        output = tmp_path / model.__name__
        common = {"clients": 2, "rounds": 3, "metric": "loss", "quiet": True}
        return federated.train(model, samples(0), output=output, updates=["delta", "int8"], **common)

    np.testing.assert_array_equal(train(FrozenMean).model.mean, train(Mean).model.mean)


def test_weights_travel_as_a_dict_so_that_a_model_rebuilt_from_changes_has_the_same_hash() -> None:
    assert type(Entries().sent(frozen(mean=np.zeros(2)))) is dict
