"""A run whose coordinator has guessed the direction of its metric goes on."""

from __future__ import annotations

import pytest

from roleml.hub.common.submission import MAJOR_RELEASE, Study
from tests.hub.world import write
from tests.programs import run_program
from tests.released.releases import RELEASE_1_5_0

MODEL = """
from roleml.library.models.sklearn import MLPClassifierModel

class Model(MLPClassifierModel):
    def test(self, data):
        return {"quality": super().test(data)["accuracy"]}
"""


def config(**options):
    model = {"class": "mine.Model", "constructor_args": {"n_features": 64, "hidden": [8]}}
    digits = {"constructor": "digits", "constructor_args": {"part": "test"}}
    elements = {"model": model, "dataset": digits}
    server = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
        "coordinator": {"class": "coordinator", "options": options, "impl": elements},
    }
    return {
        "profiles": [{"name": "north"}, {"name": "server"}],
        "roles": {"north": {"trainer": {"class": "epoch", "impl": elements}}, "server": server},
        "relationship_rules": {"server": {"client": "north/trainer"}, "conductor": {"coordinator": "server"}},
        "experiment": {"commands": ["call coordinator run"]},
    }


@pytest.mark.slow
@pytest.mark.extra
def test_a_simulation_resumes_once_it_has_a_mode(tmp_path, package_of):
    def simulate(*flags, version=None, **options):
        write(tmp_path / "run.yaml", config(metric="quality", **options))
        words = ("roleml", "simulate", "run.yaml", "--checkpoint", "saved", *flags)
        return run_program(tmp_path, *words, PYTHONPATH=package_of(version))

    (tmp_path / "mine.py").write_text(MODEL)
    code, said = simulate(rounds=2, version=RELEASE_1_5_0)
    assert code == 0, said
    code, said = simulate("--resume", rounds=3, mode="max")
    assert code == 0, said
    code, said = simulate("--resume", rounds=4, mode="min")
    assert (code, "mode was max, and is min" in said) == (2, True), said


@pytest.mark.parametrize(
    ("metric", "mode"), [("quality", "max"), ("closs", "min"), ("neg_closs", "max"), ("accuracy", None)]
)
def test_only_a_stored_submission_keeps_the_guess(metric, mode):
    def mode_with(needs):
        study = Study("study", config(metric=metric), ["north"], needs=needs)
        return study.configs({"north": "north"})["server"]["roles"]["coordinator"]["options"].get("mode")

    assert (mode_with([]), mode_with([MAJOR_RELEASE])) == (mode, None)
