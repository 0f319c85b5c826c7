"""The library has no privileges: a user's copy of its roles behaves like the original."""

from __future__ import annotations

import importlib
import re
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest

import roleml.essentials as rml
import roleml.library
from roleml.core.role.elements import ElementImplementation
from roleml.library.compat import declared
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from tests.actors import DEADLINE_S
from tests.library.conftest import Caller

LIBRARY = Path(roleml.library.__file__).parent
FILES = ["federated/coordinator", "federated/aggregator", "trainers/epoch"]


class Model:
    """A model that notes when it is told to drop its gradients."""

    trains_as_usual = can_drop_gradients = True

    def __init__(self):
        self.w, self.dropped = np.zeros(4), 0

    def get_params(self):
        return {"w": self.w.copy()}

    def set_params(self, params):
        self.w = np.array(params["w"])

    def train(self, data, **_):
        self.w = 0.9 * self.w + np.sin(np.arange(4) + sum(data))
        return {"loss": float(abs(self.w[0]))}

    def test(self, _):
        return {"loss": float(abs(self.w[1]))}

    def drop_gradients(self):
        self.dropped += 1


def names_in(modules):
    return SimpleNamespace(**{name: getattr(each, name) for each in modules for name in each.__all__})


@pytest.fixture
def copies(monkeypatch):
    """Return the classes of a user's modules, which have the source of the library's roles."""
    modules = [ModuleType(f"my_{Path(file).name}") for file in FILES]
    for module, file in zip(modules, FILES, strict=True):
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec((LIBRARY / f"{file}.py").read_text(encoding="utf-8"), vars(module))
    return names_in(modules)


def originals():
    return names_in(importlib.import_module(f"roleml.library.{file.replace('/', '.')}") for file in FILES)


def behaviour(host, module, options):
    """Run three rounds, and return all that can be seen of them."""
    models, trainers = [Model() for _ in range(4)], [module.EpochTrainer() for _ in range(3)]
    actors = [
        host(
            f"c{n}", {"trainer": (role, {"model": models[n], "dataset": [n] * (n + 1), "dataset_test": [n]})}
        )
        for n, role in enumerate(trainers)
    ]
    coordinator, caller = module.FLCoordinator(rounds=3, clients=1.0, evaluate_every=2, **options), Caller()
    merger = ElementImplementation(cls=WeightedArrayDictAverager)
    roles = {
        "client-selector": ClientSelector(),
        "configurator": ClientConfigurator(),
        "aggregator": (module.WeightedCollectiveAggregator(optimizer="fedavgm"), {"merger": merger}),
        "coordinator": (coordinator, {"model": models[3], "dataset": [1]}),
        "caller": caller,
    }
    clients = [rml.RoleInstanceID(f"c{n}", "trainer") for n in range(3)]
    actors.append(host("server", roles, relationships={"client": clients}))
    caller.listen("coordinator", "round-completed")
    seen = {
        "result": caller.call_task("coordinator", "run").result(DEADLINE_S),
        "events": [caller.next_event() | {"seconds": 0, "total_seconds": 0} for _ in range(3)],
        "weights": models[3].w.tobytes(),
        "dropped": [model.dropped for model in models],
        "state": [
            (each.state_dict().keys(), each.tasks, each.services) for each in (coordinator, trainers[0])
        ],
    }
    caller.call("aggregator", "begin")
    seen["any form"] = caller.call("aggregator", "merges-any-form")
    for actor in reversed(actors):
        actor.stop()
    return seen


@pytest.mark.parametrize(
    "options",
    [
        {"metric": "loss"},
        {"updates": ["delta", {"top-k": {"share": 0.5}}, "int8"]},
        pytest.param({"updates": ["delta", "secure-sum"]}, marks=pytest.mark.extra),
    ],
)
def test_a_copy_of_the_roles_behaves_like_the_original(host, copies, options):
    assert copies.EpochTrainer.__module__ == "my_epoch"
    seen = behaviour(host, copies, options)
    assert (seen["dropped"], seen["any form"]) == ([3, 3, 3, 0], False)
    assert seen == behaviour(host, originals(), options)


def test_only_compat_asks_for_the_module_or_the_overridden_methods_of_a_class():
    asks = re.compile(r"""__module__.*["']roleml\.|(type\(\w+\)|cls)\.(?!__init__)\w+ is (not )?[A-Z]\w+\.""")
    files = [file for file in LIBRARY.rglob("*.py") if file.name != "compat.py"]
    assert [file for file in files if asks.search(file.read_text(encoding="utf-8"))] == []


def test_a_declaration_does_not_hold_for_a_method_that_a_subclass_overrides():
    class Same(ArrayDictAverager):
        pass

    class Mixin:
        def push(self, value): ...

    class Other(Mixin, ArrayDictAverager):
        pass

    class Declaring(Other):
        is_plain_mean = True

    assert [declared(each(), "is_plain_mean") for each in (Same, Other, Declaring)] == [True, False, True]
    assert [declared(each, "merges_only_models") for each in (ArrayDictAverager, Same)] == [True, False]
