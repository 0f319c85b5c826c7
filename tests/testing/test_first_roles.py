"""Each handler in docs/write-roles/first-roles.md has a test of at most six lines."""

from __future__ import annotations

import ast
import importlib
import sys
from pathlib import Path

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.models import MLPClassifierModel
from roleml.testing import hosted
from tests.actors import DEADLINE_S
from tests.manual import DOCS, code_blocks

PAGE = DOCS / "write-roles/first-roles.md"


def import_from_page(name, folder):
    (source,) = (block for block in code_blocks(PAGE, "python") if block.startswith(f"# {name}.py"))
    (folder / f"{name}.py").write_text(source, encoding="utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        patch.delitem(sys.modules, name, raising=False)
        yield importlib.import_module(name)
        del sys.modules[name]


@pytest.fixture(scope="module")
def my_roles(tmp_path_factory):
    yield from import_from_page("my_roles", tmp_path_factory.mktemp("page"))


@pytest.fixture(scope="module")
def screening(tmp_path_factory):
    yield from import_from_page("screening", tmp_path_factory.mktemp("page"))


class FixedClient(rml.Role):
    def __init__(self, update):
        self.update = update

    @rml.Task(expand=True)
    def train(self, caller, epochs, params):
        return self.update


class ScoreModel:
    """A model whose only parameter is its accuracy."""

    def __init__(self):
        self.params = {"score": np.zeros(1)}

    def get_params(self):
        return self.params

    def set_params(self, params):
        self.params = params

    def test(self, batches):
        return {"accuracy": float(self.params["score"][0])}


def test_pull(my_roles):
    with hosted(my_roles.ParameterServer()) as server:
        assert server.call("pull") == (0.0, 0)


def test_push(my_roles):
    with hosted(my_roles.ParameterServer(rate=0.5)) as server:
        server.call("push", {"gradient": -2.0, "version": 0})
        assert server.events("improved")[0].args == {"weight": 1.0, "version": 1}
        with pytest.raises(rml.CallerError, match="version 7 does not exist yet"):
            server.call("push", {"gradient": 1.0, "version": 7})


def test_run(my_roles):
    server = my_roles.ParameterServer()
    with hosted(my_roles.Worker(target=3), members={"server": [server]}) as worker:
        worker.wait_for_run(DEADLINE_S)
    assert (server.version, server.weight) == (50, pytest.approx(3 * (1 - 0.9**50)))


def test_on_improved(my_roles):
    server = my_roles.ParameterServer()
    with hosted(my_roles.Curve(), members={"server": [server]}) as curve:
        server.improved.emit({"weight": 0.5, "version": 4})
        (entry,) = curve.events("metrics")
    assert (entry.args["step"], entry.args["values"]) == (4, {"weight": 0.5})


def test_train_of_the_client(screening):
    model, batches = MLPClassifierModel(), screening.client_data(0, 8)
    with hosted(screening.Client(), elements={"model": model, "dataset": batches}) as client:
        update = client.call_task("train", {"epochs": 3}, {"params": model.get_params()}).result()
    assert update.samples == sum(len(y) for _, y in batches)
    assert model.test(batches)["accuracy"] > 0.5


def test_train_of_the_server(screening):
    updates = [screening.Update({"score": np.array([x])}, n) for x, n in ((0.6, 1), (1.0, 3), (0.1, 9))]
    elements = {"model": ScoreModel(), "candidate": ScoreModel(), "dataset": []}
    with hosted(screening.Server(), members={"client": map(FixedClient, updates)}, elements=elements) as it:
        assert it.call_task("train", {"rounds": 1}).result() == {"val_accuracy": pytest.approx(0.9)}
        assert it.events("metrics")[0].args["values"]["accepted"] == 2


def test_there_is_a_short_test_for_each_handler():
    page = ast.parse("\n".join(code_blocks(PAGE, "python")))
    methods = [node for node in ast.walk(page) if isinstance(node, ast.FunctionDef)]
    handlers = [each.name for each in methods if each.decorator_list or each.name == "run"]
    module = ast.parse(Path(__file__).read_text(encoding="utf-8"))
    tests = [each for each in module.body if getattr(each, "name", "").startswith("test_")][:-1]
    assert [each.name.removeprefix("test_").partition("_of_")[0] for each in tests] == handlers
    assert max(each.end_lineno - each.lineno + 1 for each in tests) <= 6
