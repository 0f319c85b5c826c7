"""The library has no privileges: a user's copy of its roles or algorithms behaves like the original."""

from __future__ import annotations

import ast
import functools
import importlib
import inspect
import re
import shutil
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest

import roleml.essentials as rml
import roleml.library
from roleml import federated
from roleml.core.role.elements import ElementImplementation
from roleml.library.algorithms import Algorithm, Ditto, FedBN, FedNova, FedProx, Scaffold
from roleml.library.algorithms.fedprox import mu_of
from roleml.library.architectures import ARCHITECTURES
from roleml.library.declarations import declared
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from tests.actors import DEADLINE_S
from tests.library.conftest import Caller

LIBRARY = Path(roleml.library.__file__).parent
FILES = ["federated/coordinator", "federated/aggregator", "trainers/epoch"]
#: Functions that ask whether a method is inherited from a base class. They do not withhold a feature for it.
HARMLESS_QUESTIONS = {
    "experiments.checks.calls._own_bases",  # these two only choose a note of `roleml check`
    "experiments.checks.start_order._acts_at_start",
    "library.algorithms.registry._inherits",  # finds missing and misspelt methods, to tell the user
    "library.data.generic.templates.reader_of",  # calls an overridden `take`, and else does the same faster
    "library.algorithms.base.__init_subclass__",  # calls a method that the base class does not implement
    "library.mergers.robust.why_plain_mean",  # leaves out an objection that may be untrue of another rule
    "library.models.torch.base._constructor_signature",  # the inherited one passes on options
}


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
    defined = {
        name: value
        for module in modules
        for name, value in vars(module).items()
        if getattr(value, "__module__", None) == module.__name__
    }
    return SimpleNamespace(**defined)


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


def copy_of(algorithm):
    """Return the class that a user gets by copying the source file of an algorithm."""
    names = {"__name__": "my_algorithm"}
    exec(Path(inspect.getfile(algorithm)).read_text(encoding="utf-8"), names)
    return names[algorithm.__name__]


@pytest.mark.first_rows(2)
@pytest.mark.slow
@pytest.mark.parametrize("name", ARCHITECTURES)
def test_a_copy_of_an_architecture_is_announced_like_the_original(name, capsys, tmp_path, monkeypatch):
    original = ARCHITECTURES[name]
    shutil.copy(inspect.getfile(original), tmp_path / f"my_{name}.py")
    monkeypatch.syspath_prepend(tmp_path)
    announced = []
    for architecture in (name, f"my_{name}.{original.__name__}"):
        federated.train("mlp", "digits", clients=4, rounds=1, architecture=architecture)
        announced.append(re.search(r"^method +(.*)", capsys.readouterr().out, re.MULTILINE)[1])
    assert announced[0] == announced[1]


def shortcuts_of(algorithm):
    """Return the `mu` of its stacks, whether it checks answers, and whether its clients are inspected."""
    is_inspected = not declared(algorithm, "keeps_only_copies")
    return mu_of(algorithm), declared(algorithm, "checks_answers"), is_inspected


@pytest.mark.parametrize(
    ("algorithm", "mu", "checks_answers"),
    [
        (FedProx, 0.01, False),
        (FedBN, 0.0, False),
        (Ditto, None, False),
        (Scaffold, None, True),
        (FedNova, None, True),
    ],
)
def test_a_copy_of_an_algorithm_takes_the_same_shortcuts_as_the_original(algorithm, mu, checks_answers):
    copy = copy_of(algorithm)
    assert copy.__module__ == "my_algorithm"
    assert shortcuts_of(copy()) == shortcuts_of(algorithm()) == (mu, checks_answers, False)


@pytest.mark.parametrize(("base", "mu"), [(Algorithm, 0.0), (FedProx, 0.01)])
def test_a_subclass_of_an_algorithm_loses_the_shortcuts_for_what_it_overrides(base, mu):
    class Same(base):
        pass

    class Training(base):
        def train(self, local, state): ...

    class Checking(base):
        def check(self, answer, params): ...

    assert shortcuts_of(base()) == (mu, False, False)
    assert shortcuts_of(Same()) == (mu, False, True)
    assert shortcuts_of(Training()) == (None, False, True)
    assert shortcuts_of(Checking()) == (mu, True, True)


@functools.cache
def classes_of_roleml():
    sources = [file.read_text(encoding="utf-8") for file in LIBRARY.parent.rglob("*.py")]
    return set(re.findall(r"^class (\w+)", "\n".join(sources), re.MULTILINE))


def is_method_of_roleml(node):
    """Tell whether an expression is `Class.method` or `getattr(Class, name)`, for a class of RoleML."""
    match node:
        case ast.Attribute(value=ast.Name(id=class_name), attr=attribute):
            return class_name in classes_of_roleml() and attribute.islower()
        case ast.Call(func=ast.Name(id="getattr"), args=[ast.Name(id=class_name), *_]):
            return class_name in classes_of_roleml()
    return False


def asks_who_wrote_a_class(function):
    """Tell whether a function compares a method with one of RoleML, or a module's name with `roleml`."""
    reads_module = names_roleml = False
    for node in ast.walk(function):
        match node:
            case ast.Compare(comparators=[ast.Constant()]):
                continue
            case ast.Compare(
                left=left, ops=[ast.Is() | ast.IsNot() | ast.Eq() | ast.NotEq()], comparators=[right]
            ):
                if is_method_of_roleml(left) or is_method_of_roleml(right):
                    return True
            case ast.Attribute(attr="__module__") | ast.Constant(value="__module__"):
                reads_module = True
            case ast.Constant(value=str(text)) if text.partition(".")[0] == "roleml":
                names_roleml = True
    return reads_module and names_roleml


@pytest.mark.parametrize(
    ("body", "asks"),
    [
        ("return type(self._algorithm).check is not Algorithm.check", True),
        ("train = type(algorithm).train; return train is FedProx.train", True),
        ("return Algorithm.train == cls.train", True),
        ("return getattr(cls, name) is getattr(Algorithm, name)", True),
        ('return type(algorithm).__module__.startswith("roleml.")', True),
        ('module = cls.__module__; return module.partition(".")[0] == "roleml"', True),
        ('return cls.__module__.startswith("torch.")', False),
        ("return value is ConstructStrategy.ONCE", False),
        ("return Algorithm.instances == 0", False),
        ("return Algorithm.train(self, local, state)", False),
    ],
)
def test_the_search_finds_each_way_to_ask_who_wrote_a_class(body, asks):
    assert asks_who_wrote_a_class(ast.parse(f"def function(): {body}")) is asks


@pytest.mark.slow
def test_only_one_function_asks_for_the_module_or_the_overridden_methods_of_a_class():
    package = LIBRARY.parent
    found = set()
    for folder in ("library", "simulation", "experiments", "federated"):
        for file in (package / folder).rglob("*.py"):
            module = ".".join(file.relative_to(package).with_suffix("").parts)
            for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
                if isinstance(node, ast.FunctionDef) and asks_who_wrote_a_class(node):
                    found.add(f"{module}.{node.name}")
    assert found - HARMLESS_QUESTIONS == {"library.declarations.may_be_edited"}


def test_groups_know_no_trainer_by_its_path():
    """A table of paths may be far from the function that reads `__module__`, where the search misses it."""
    found = set()
    for file in (LIBRARY.parent / "simulation/groups").glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            match node:
                case ast.Attribute(attr="__module__"):
                    found.add(file.name)
                case ast.Constant(value=str(text)) if text.startswith(("roleml.library", "__module__")):
                    found.add(file.name)
    assert found == set()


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
