"""A hub and its sites are upgraded from 1.5.0 in the middle of a run, as the manual says."""

from __future__ import annotations

import json
import time

import numpy as np
import pytest

from tests.actors import wait_until
from tests.programs import ROOT, run_program
from tests.released.releases import RELEASE_1_5_0
from tests.released.upkept_study import DEADLINE_S, Study, blocks_by_heading

pytestmark = [pytest.mark.long, pytest.mark.broker, pytest.mark.timeout(900)]

SITES = ["north", "south", "west"]
ROUNDS = 20
#: A site repeats the training of an interrupted secure sum. Without shuffling, the result is the same.
TRAINING = """
federated:
  model: mlp
  model_args: {hidden: []}
  data: patients
  target: diagnosis
  shuffle: false
  updates: secure-sum
"""
SUBMIT = "python -m roleml submit run.yaml --broker study/alice.invitation"
OLD_HUB = "the hub runs RoleML 1.5.0"
#: Undisturbed sites finish many rounds in this time.
QUIET_S = 15


class Upgrade:
    """The manual's steps for a study whose run 2 is under way. Run 1 has found the schema."""

    def __init__(self, study):
        self.study = study
        self.run_folder = study.home / "study/roleml-hub/runs/2"

    def type_block(self, number, **options):
        """Type one of the blocks of the section "Upgrade", with the new release."""
        self.study.package = str(ROOT)
        self.study.remaining["Upgrade"] = [blocks_by_heading()["Upgrade"][number]]
        return self.study.follow("Upgrade", **options)

    def hub(self):
        self.study.stop("hub")
        self.type_block(0)

    def site(self, name, awaited_log="stands by"):
        self.type_block(1, site=name, awaited_log=awaited_log)

    def named_as_old(self):
        said = self.type_block(2)
        return [name for name in SITES if f"{name} runs RoleML 1.5.0" in said]

    def submit(self, package):
        """Return the exit code and the output of a further submission by a user with this package."""
        return run_program(
            self.study.home, *SUBMIT.split()[2:], "--study", "1", "--set", "rounds=1", PYTHONPATH=package
        )

    def rounds(self):
        """Return the numbers of the rounds in the run's record, in its order."""
        return [each["step"] for each in self._entries_of_rounds()]

    def participants(self):
        """Return the sites that have trained in the latest round."""
        return sorted(each.partition("/")[0] for each in self._entries_of_rounds()[-1]["participants"])

    def _entries_of_rounds(self):
        file = self.run_folder / "record.jsonl"
        lines = file.read_text().splitlines(keepends=True) if file.exists() else []
        entries = [json.loads(line) for line in lines if line.endswith("\n")]
        return [each for each in entries if each["source"] == "server/coordinator" and "seconds" in each]

    def checkpoints(self, name):
        """Return the content of each checkpoint of a site."""
        return {file.name: file.read_bytes() for file in (self.study.folder / name).rglob("*.checkpoint")}


def begin_run(study, package, fleet, rounds=ROUNDS):
    """Set up a study with a package, and return when its run has finished some rounds."""
    (study.home / "rules.yaml").write_text("approve: false")
    (study.home / "run.yaml").write_text(f"{TRAINING}  rounds: {rounds}\nfleet: {fleet}")
    study.package = package
    study.set_up("north,south,west")
    for name in SITES:
        study.join(name)
    study.type(SUBMIT)
    upgrade = Upgrade(study)
    wait_until(lambda: len(upgrade.rounds()) >= 3, DEADLINE_S)
    return upgrade


def test_a_run_goes_on_without_an_old_site_until_its_upgrade(broker_server, package_of):
    with Study(broker_server) as study:
        upgrade = begin_run(study, package_of(RELEASE_1_5_0), "{at_least: 2, wait_s: 5}", rounds=1000)
        upgrade.hub()
        checkpoints = upgrade.checkpoints("west")
        upgrade.site("north")
        upgrade.site("south")
        finished = len(upgrade.rounds())
        wait_until(lambda: len(upgrade.rounds()) > finished + 3, DEADLINE_S)
        assert upgrade.participants() == ["north", "south"]
        assert upgrade.checkpoints("west") == checkpoints

        upgrade.site("west")
        wait_until(lambda: upgrade.participants() == SITES, DEADLINE_S)


@pytest.mark.parametrize("hub_is_first", [True, False], ids=["hub first", "hub last"])
def test_a_run_finishes_from_its_checkpoints(broker_server, package_of, hub_is_first):
    with Study(broker_server) as study:
        upgrade = begin_run(study, package_of(RELEASE_1_5_0), "{at_least: 3}")
        if hub_is_first:
            upgrade.hub()
        else:
            upgrade.site("north", OLD_HUB)
        finished = len(upgrade.rounds())
        checkpoints = {name: upgrade.checkpoints(name).keys() for name in SITES}
        assert all(checkpoints.values())
        if hub_is_first:
            wait_until(lambda: upgrade.named_as_old() == SITES, DEADLINE_S)
            time.sleep(QUIET_S)  # the processes that the sites have begun for the run are still there
            assert len(upgrade.rounds()) == finished
            assert "north runs RoleML 1.5.0" in study.type("roleml runs --broker study/alice.invitation")
            code, said = upgrade.submit(package_of(RELEASE_1_5_0))
            assert (code, "alice runs RoleML 1.x or earlier; upgrade it to 2.0" in said) == (2, True), said
            for position, name in enumerate(SITES):
                assert upgrade.named_as_old() == SITES[position:]
                assert upgrade.checkpoints(name).keys() == checkpoints[name]
                upgrade.site(name)
        else:
            for name in SITES[1:]:
                upgrade.site(name, OLD_HUB)
            code, said = upgrade.submit(str(ROOT))
            assert (code, OLD_HUB in said) == (2, True), said
            assert {name: upgrade.checkpoints(name).keys() for name in SITES} == checkpoints
            upgrade.hub()
        assert finished < ROUNDS
        study.wait_for_log("hub", "run 2 of alice: finished")

        assert upgrade.named_as_old() == []
        assert upgrade.rounds() == list(range(1, ROUNDS + 1))
        # The upgraded run has kept its order of the classes. A new one would number the rare `ill` 1.
        study.type(f"{SUBMIT} --study 1 --set classes=[ill,well] --watch")
        undisturbed = upgrade.run_folder.with_name("3")
        with np.load(upgrade.run_folder / "model.npz") as found, np.load(undisturbed / "model.npz") as right:
            for name in right:
                np.testing.assert_allclose(found[name], right[name], atol=1e-6)
