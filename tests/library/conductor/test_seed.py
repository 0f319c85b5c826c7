"""The seed of a deployed file, which gives the numbers of a simulation."""

from __future__ import annotations

import random
from concurrent.futures import Future
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.builders.errors import ConfigError
from roleml.core.context import Context
from roleml.experiments.experiment import Experiment
from roleml.simulation import run
from tests.actors import DEADLINE_S, at
from tests.library.conductor.test_later_experiments import Lab, lab, server  # noqa: F401

# ruff: noqa: F811  # `lab` is a fixture

HERE = "tests.library.conductor.test_seed"


class Model:
    def __init__(self, seed: int = 10) -> None:
        self.numbers = seed, random.random()


class Split(Model): ...


class Learner(rml.Role):
    model = rml.Element(Model)
    dataset = rml.Element(Split)

    def __init__(self, index: int) -> None:
        super().__init__()
        self.index = index

    @rml.Task(expand=True)
    def numbers(self, _: rml.RoleInstanceID) -> Any:
        seeds = self.ctx.seed, Context.active_context().seed
        return [*seeds, self.index, *self.model().numbers, *self.dataset().numbers]


def write(lab: Lab, **experiment: Any) -> Any:
    """Write a file in which only the other board's dataset has its own seed."""

    def learner(**dataset: int) -> Any:
        impl = {"model": f"{HERE}.Model", "dataset": {"class": f"{HERE}.Split", "constructor_args": dataset}}
        return {"learner": {"class": f"{HERE}.Learner", "options": {"index": "$r[1, 999999]"}, "impl": impl}}

    roles = {"board": learner(), "other": learner(seed=10)}
    section = {"commands": ["call board/learner numbers"], **experiment}
    return lab.write("board", "other", roles=roles, experiment=section)


@pytest.fixture(autouse=True)
def boards(lab: Lab) -> None:
    lab.boot("board")
    lab.boot("other")


@pytest.mark.parametrize("seed", [0, 7])
def test_a_deployment_has_the_numbers_of_a_simulation_also_after_a_reboot(lab: Lab, seed: int) -> None:
    file = write(lab, seed=seed)
    simulated = run(Experiment.load(file)).result
    assert (simulated[3], simulated[5]) == (10 + seed, 10)
    lab.type(f"configure {file}")
    assert not lab.warnings
    assert lab.type("call board/learner numbers") == simulated
    lab.boot("board")
    lab.await_log("deployed the roles of board again")
    assert lab.type("call board/learner numbers") == simulated


@pytest.mark.parametrize("section", [{}, {"seed": -1}])
def test_the_actors_own_seed_returns_with_a_file_that_has_none(lab: Lab, section: Any) -> None:
    ctx = lab.made["board"].ctx
    own = ctx.seed, ctx.seeded
    lab.type(f"configure {write(lab, seed=1, actor={'seed': 3})}")
    assert (ctx.seed, ctx.seeded) == (3, True)
    lab.type(f"configure {write(lab, **section)}")
    assert (ctx.seed, ctx.seeded) == own


def test_attach_rejects_another_seed(lab: Lab) -> None:
    spec = lab.conductor.configure(str(write(lab, seed=1)))
    file = lab.write(**{**spec, "experiment": {"seed": 2}})
    with pytest.raises(ConfigError, match="board is running with another seed"):
        lab.type(f"attach {file}")


class Sampler(rml.Role, rml.Runnable):
    def __init__(self) -> None:
        super().__init__()
        self.order = random.random()
        self.sample: Future[float] = Future()

    def run(self) -> None:
        self.sample.set_result(random.random())


def test_boards_build_their_roles_alike_but_draw_no_sample_twice(lab: Lab) -> None:
    def deployed_numbers(board: str) -> tuple[float, float]:
        role = lab.made[board].roles["sampler"]
        return role.order, role.sample.result(DEADLINE_S)

    def configure(board: str) -> tuple[float, float]:  # one at a time, since they share this process
        roles = {board: {"sampler": f"{HERE}.Sampler"}}
        lab.conductor.configure(str(lab.write(board, roles=roles, experiment={"seed": 7})))
        return deployed_numbers(board)

    first, other = configure("board"), configure("other")
    assert configure("board") == first
    lab.boot("board")
    lab.await_log("deployed the roles of board again")
    orders, samples = zip(first, other, deployed_numbers("board"), strict=True)
    assert set(orders) == {random.Random(7).random()}
    assert len(set(samples)) == 3


def test_a_role_that_is_assigned_to_a_spare_board_has_the_seed_before_and_after_a_reboot(lab: Lab) -> None:
    lab.boot("board", saves=True)
    lab.type(f"configure {lab.write('board', experiment={'seed': 7})}")
    role = {"name": "server", "spec": server()["server"]["server"]}
    lab.conductor.call_task(at("board/actor"), "assign-role", role).result(DEADLINE_S)
    assert lab.type("call board/server fit") == 1
    assert lab.made["board"].ctx.seed == 7
    lab.boot("board", saves=True)
    lab.await_log("deployed the roles of board again")
    assert lab.type("call board/server fit") == 2
