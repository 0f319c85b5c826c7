"""A resume is refused if a `run()` would begin again on the elements that it has saved."""

from __future__ import annotations

import threading

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import hold_runs
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.actor.gate import Gate
from roleml.core.status import StatusTransferCallbackError
from tests.actors import DEADLINE_S

STEPS = 3


class Model:
    steps = 0

    def state_dict(self):
        return {"steps": self.steps}

    def load_state_dict(self, state_dict):
        self.steps = state_dict["steps"]


class Learner(rml.Role, rml.Runnable):
    model = rml.Element(Model, default_constructor=Model)

    def __init__(self):
        super().__init__()
        self.step = 0
        self.has_ended = threading.Event()

    def run(self):
        while self.step < STEPS:
            self.model().steps += 1
            self.step += 1
            self.save_checkpoint()
        self.has_ended.set()


class Continuing(Learner):
    def state_dict(self):
        return {"step": self.step}

    def load_state_dict(self, state_dict):
        self.step = state_dict["step"]


class Endless(Learner):
    needs_no_checkpoint = True


class EndedGate(Gate):
    def has_ended(self, role):
        return True


def trained(actors, folder, cls):
    """Run a new process to the end, and return the number of steps that its model has had."""
    role = cls()
    actor = actors.start("center", {"learner": role}, checkpoint=folder, resume=True)
    assert role.has_ended.wait(DEADLINE_S)
    steps = role.model().steps
    actor.stop()
    return steps


def test_a_saved_model_is_not_trained_again_from_the_first_step(actors, tmp_path):
    assert trained(actors, tmp_path, Learner) == STEPS
    saved = (tmp_path / "center.checkpoint").read_bytes()
    with pytest.raises(StatusTransferCallbackError) as caught:
        trained(actors, tmp_path, Learner)
    assert isinstance(caught.value.__cause__, CheckpointError)
    assert "has its model, but not the progress of its run()" in str(caught.value.__cause__)
    assert (tmp_path / "center.checkpoint").read_bytes() == saved


@pytest.mark.parametrize(("cls", "steps"), [(Continuing, STEPS), (Endless, 2 * STEPS)])
def test_a_role_that_has_a_state_or_needs_none_resumes(actors, tmp_path, cls, steps):
    assert [trained(actors, tmp_path, cls) for _ in range(2)] == [STEPS, steps]


def test_a_run_that_is_not_repeated_gets_its_model_back(actors, tmp_path):
    trained(actors, tmp_path, Learner)
    role = Learner()
    actor = actors.make("center", {"learner": role}, checkpoint=tmp_path, resume=True)
    hold_runs(actor, EndedGate())
    actor.start()
    assert role.model().steps == STEPS
