"""The public name of a class means the same as its name in the module that defines it."""

from __future__ import annotations

from pathlib import Path

from roleml.runs.compare.differences import differences, relevant_settings
from roleml.simulation import Experiment
from roleml.simulation.groups.choice import _objections_of_run


def test_two_spellings_of_a_class_are_one_setting() -> None:
    public, long, other = (
        relevant_settings({"merger": {"class": f"roleml.library.mergers.{name}"}})
        for name in ("Krum", "robust.Krum", "MultiKrum")
    )
    assert not differences([public, long])
    assert differences([public, other])


def test_the_public_name_of_the_conductor_does_not_prevent_groups(tmp_path: Path) -> None:
    section = {"conductor": "roleml.library.conductor.Conductor"}
    config = {"profiles": [{"name": "a"}], "roles": {}, "experiment": section}
    assert not list(_objections_of_run(Experiment(tmp_path / "run.yaml", config), "embedded://"))
