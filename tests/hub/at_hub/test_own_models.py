"""The hub knows the models that it has trained, and tells its sites if a run continues one."""

from __future__ import annotations

import json
import zlib
from dataclasses import replace

import pytest

from roleml.hub.common.submission import Study, Submission, name_of_weights
from tests.hub.at_hub.test_role import CONFIG, Place


@pytest.fixture
def place(tmp_path, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_hub.role.TICK_S", 0.02)
    monkeypatch.setattr("roleml.hub.at_user.client.POLL_S", 0.01)
    place = Place(tmp_path)
    yield place
    place.stop()


def submit(place, *weights, study=None):
    files = {f"{name_of_weights([each])}.npz": each for each in weights}
    return place.alice.submit(Submission.of(study or Study("study", CONFIG, ["c1"]), weights=files))


def end_with_model(place, number, model):
    folder = place.folder / "runs" / str(number)
    folder.mkdir(parents=True)
    (folder / "model.npz").write_bytes(model)
    place.alice.stop_run(number)


def continues_own_model(place, number):
    """Return what a site is told about a run."""
    return next(run for run in place.check_in(place.north).runs if run.number == number).continues_own_model


def test_only_the_exact_bytes_of_a_trained_model_are_the_hubs_own(place):
    end_with_model(place, submit(place), b"trained")
    assert continues_own_model(place, submit(place, b"trained"))
    assert not continues_own_model(place, submit(place, b"trainee"))
    assert not continues_own_model(place, submit(place, b"trained", b"designed"))


def test_a_run_passes_its_origin_on_also_after_a_restart(place):
    end_with_model(place, submit(place), b"own 1")
    end_with_model(place, submit(place, b"own 1"), b"own 2")
    end_with_model(place, submit(place, b"designed"), b"child")
    end_with_model(place, submit(place, b"child"), b"grandchild")
    place.restart()
    assert continues_own_model(place, submit(place, b"own 2"))
    assert not continues_own_model(place, submit(place, b"grandchild"))


def test_a_deleted_run_keeps_its_origin(place):
    end_with_model(place, submit(place), b"own")
    end_with_model(place, submit(place, b"designed"), b"child")
    for number in (1, 2):
        place.carol.ask("delete-run", number=number)
    assert continues_own_model(place, submit(place, b"own"))
    assert not continues_own_model(place, submit(place, b"child"))


def test_a_model_in_use_that_is_only_tested_gives_a_run_no_origin(place):
    elements = {"model_in_use": {"constructor_args": {"weights": f"{name_of_weights([b'designed'])}.npz"}}}
    study = replace(Study("study", CONFIG, ["c1"]), in_use_elements=elements)
    end_with_model(place, submit(place, b"designed", study=study), b"new")
    assert continues_own_model(place, submit(place, b"new"))


def test_models_from_a_queue_without_origins_are_own_also_for_its_queued_runs(place):
    end_with_model(place, submit(place, b"designed"), b"old model")
    queued = [submit(place, b"old model"), submit(place, b"other")]
    place.hub.stop()
    file = place.folder / "queue" / "queue"
    state = json.loads(zlib.decompress(file.read_bytes()))
    for ticket in state["tickets"]:
        del ticket["has_user_weights"]
    file.write_bytes(zlib.compress(json.dumps(state).encode()))
    place.start_hub()
    assert [continues_own_model(place, number) for number in queued] == [True, False]
