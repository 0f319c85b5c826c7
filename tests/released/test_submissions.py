"""A released hub or site refuses a run with a later option, and can build the roles of the others."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.experiments.short_form.options import TRAINING
from roleml.federated.training import experiment_of
from roleml.hub.at_user.needed_features import needed_features
from roleml.hub.at_user.packing import Draft
from roleml.hub.common.submission import Submission
from roleml.library.algorithms import name_of
from tests.federated.personal_algorithms import FineTuned
from tests.federated.site_readers import READERS
from tests.released.releases import LAST_RELEASE

#: Its hub, its sites and the processes of its runs all begin with `unpack`.
JUDGE = """
import pathlib, sys
from roleml.experiments.short_form.options import TRAINING
from roleml.hub.messages import Assignment
from roleml.hub.settings import DeviceSettings
from roleml.hub.submission import Submission
from roleml.shared.importing import as_class

try:
    from roleml.hub.site_rules.policy import refusal_reason as refusal
except ImportError:  # an internal name, which a1609ed9 has elsewhere
    from roleml.hub.policy import refusal

print(*TRAINING.fields)
site = DeviceSettings(name="north", data={"*": "north.csv"}, allow=["pandas.read_csv"])
for file in sys.argv[1:]:
    try:
        submission = Submission.unpack(pathlib.Path(file).read_bytes())
    except ValueError as error:
        print(repr(str(error)))
        continue
    try:
        for roles in submission.study.config["roles"].values():
            for role in (each for each in roles.values() if isinstance(each, dict)):
                as_class(role["class"])(**role.get("options", {}))
    except TypeError as error:
        print(repr(str(error)))
        continue
    print(refusal(site, Assignment(1, "alice", "token"), submission) or "accepted")
"""
OWN_ARCHITECTURE = """
from roleml.library.algorithms import Algorithm, Ditto
from roleml.library.architectures import Architecture, ClientNames, Coordinator

class Leader(Coordinator):
    def train_round(self, this): ...

class Declared(Ditto):
    has_personal_model = True

class Tuned(Algorithm):
    personalizes_before_tests = True

    def personalize_copy(self, local): ...

class Star(Architecture):
    def build(self, setup):
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(Leader)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }
"""


def keeping(*local: str) -> dict[str, Any]:
    return {"type": "fedbn", "options": {"local": list(local)}}


#: runs that a1609ed9 honours
ACCEPTED: list[dict[str, Any]] = [
    {},
    {"per_round": 2, "enough": 0.8, "at_least": 1, "deadline_s": 9, "wait_for_lost": False},
    {"architecture": "hierarchy", "updates": "secure-sum", "max_seconds": 60},
    {"architecture": "gossip", "algorithm": "median"},
    {"architecture": {"type": "gossip", "options": {"mode": "push"}}},
    {"architecture": "async", "per_round": 2},
    {"architecture": "local"},
    {"algorithm": keeping("b*")},
    {"algorithm": {"type": "fedavgm", "options": {"momentum": 0.5}}},
    {"metric": "loss", "metric_mode": "max"},
    {"lr": {0: 0.1, 2: 0.01}, "epochs": {0: 2, 1: 1}},
    {"architecture": "released_star.Star", "updates": "int8"},
]
LINEAR = {"model": "torch.nn.Linear"}
#: the feature that a1609ed9 names in its refusal, and a run that needs it
REFUSED: list[tuple[str, dict[str, Any]]] = [
    ("reader", {"reader": "pandas.read_csv"}),
    ("loader_workers", {"loader_workers": 0}),
    ("scale_pixels", {"scale_pixels": True}),
    ("channel_axis", {"data": "w.npz", "normalize": True, "channel_axis": -1}),
    ("groups in npz files", {"data": "w.npz", "group": "unit"}),
    ("weights", {"start_from": "first"}),
    ("validate_every", {"validate_every": 2}),
    ("test_only", {"start_from": "first", "test_only": True}),
    ("merger", {"merger": "median", "algorithm": "fedadam"}),
    ("per_round", {"architecture": "hierarchy", "per_round": 0.5}),
    ("per_round", {"architecture": "released_star.Star", "per_round": 2}),
    ("schedules", {"architecture": "gossip", "lr": {0: 0.1, 2: 0.01}}),
    ("schedules on demand", {"rounds": 10**9, "patience": 2, "lr": {0: 0.1, 2: 0.01}}),
    ("local_steps", {"local_steps": 3}),
    ("precision", {"model": "torch.nn.Linear", "precision": "bf16"}),
    ("accumulate", {"model": "torch.nn.Linear", "accumulate": 2}),
    ("max_grad_norm", {"model": "torch.nn.Linear", "max_grad_norm": 1.0}),
    ("merger", {"merger": "krum"}),
    ("enough", {"architecture": "hierarchy", "enough": 0.5}),
    ("by_age", {"architecture": {"type": "gossip", "options": {"by_age": True}}}),
    ("at_least", {"architecture": "gossip", "at_least": 1}),
    ("deadline_s", {"architecture": "gossip", "deadline_s": 9}),
    ("wait_for_lost", {"architecture": "async", "wait_for_lost": True}),
    ("nesterov", {"algorithm": {"type": "fedavgm", "options": {"nesterov": True}}}),
    ("local layers", {"model": "some/model", "text": "a", "algorithm": keeping("*.score")}),
    ("answers and messages", {"model": "./chat", "text": "a", "target": "label", "task": "text"}),
    ("whole answers", {"model": "./reasoner", "text": "a", "target": "label", "task": "text"}),
    ("reread_streams", {**LINEAR, "reader": "released_readers.Finite", "reread_streams": False}),
    ("stored streams", {**LINEAR, "reader": "released_readers.Finite"}),
    ("secret augmentation", {**LINEAR, "reader": "released_readers.Noisy", "epsilon": 8, "of": "records"}),
    (
        "batch sizes of tests",
        {**LINEAR, "reader": "released_readers.loaders", "loss": "released_readers.spread"},
    ),
    (
        "Lasso and Poisson models",
        {"model": "sklearn.linear_model.Lasso", "target": "a", "task": "regression"},
    ),
    ("has_personal_model", {**LINEAR, "algorithm": "released_star.Declared"}),
    ("personalize_copy", {**LINEAR, "algorithm": "released_star.Tuned"}),
    ("reset_optimizer", {"reset_optimizer": True}),
    ("valid", {"valid": {"a": [0, 5]}}),
    ("windows", {"window": 3}),
    ("windows", {"data": "s.csv", "target": "a", "window": 3, "horizon": 2, "stride": 2, "series": "file"}),
    ("resample", {"data": "s.csv", "target": "odd", "window": 3, "time_column": "t", "resample": 2}),
    ("latest", {"window": 3, "latest": 50}),
    ("bad_lines", {"bad_lines": "skip"}),
    ("windows", {"window": 3, "resample": 0, "latest": 0, "bad_lines": "error"}),
    ("learning without labels", {"target": False}),
    (
        "learning without labels",
        {"data": "s.csv", "target": False, "reconstruct": True, "anomalies": "odd", "anomaly_quantile": 0.9},
    ),
    ("calibrate", {"data": "s.csv", "target": False, "window": 3, "series": "file", "calibrate": "series"}),
    (
        "threshold_without_anomalies",
        {"data": "s.csv", "target": False, "anomalies": "odd", "threshold_without_anomalies": True},
    ),
    ("deliver_as", {"fleet": {"deliver_as": "wear"}}),
    ("open runs", {"per_round": 2, "fleet": {"open": True}}),
    ("open runs", {"per_round": 2, "fleet": {"open": True, "draw_seed": -1}}),  # only the hub needs the key
]
#: the features of `REFUSED` that the last release lacks too
UNRELEASED: set[str] = set()
RELEASE_1_3_0 = "701e8d16"
#: the features of `REFUSED` that 1.3.0 lacks
NEW_IN_1_4_0 = {"threshold_without_anomalies"}
RELEASE_1_2_0 = "5f2fac48"
#: the features of `REFUSED` that 1.2.0 lacks
NEW_IN_1_3_0 = {"resample", "latest", "bad_lines", "calibrate", "personalize_copy", "reset_optimizer"}
RELEASE_1_1_0 = "5bfe1437"
#: the features of `REFUSED` that 1.1.0 lacks
NEW_IN_1_2_0 = {
    "reread_streams",
    "has_personal_model",
    "channel_axis",
    "valid",
    "groups in npz files",
    "windows",
    "learning without labels",
}


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("a,label\n" + "".join(f"{n % 7},{'xy'[n % 2]}\n" for n in range(60)))
    Path("s.csv").write_text("t,a,odd\n" + "".join(f"{n},{n % 7 / 2},{n // 2 % 2}\n" for n in range(200)))
    np.savez("w.npz", x=np.arange(360.0).reshape(60, 2, 3), y=np.arange(60) % 2, unit=np.arange(60) // 3)
    Path("released_star.py").write_text(OWN_ARCHITECTURE)
    Path("released_readers.py").write_text(READERS)


def packed(fleet: Any = None, **options: Any) -> bytes:
    experiment = experiment_of(**{"model": "mlp", "data": "t.csv", **options})
    return (
        Draft(experiment.path, experiment.short, from_python=True).with_fleet(fleet or {}).submission().pack()
    )


def judge(package: str, run_count: int) -> list[str]:
    """Return a line with the options of a package, and then its answer to each of the numbered files."""
    command = [sys.executable, "-c", JUDGE, *map(str, range(run_count))]
    return subprocess.check_output(command, env={**os.environ, "PYTHONPATH": package}, text=True).splitlines()


@pytest.mark.slow
@pytest.mark.extra
def test_an_old_machine_never_ignores_a_new_option(package_of) -> None:
    from tests.federated.chat_models import TEMPLATE, write_language_model  # needs transformers

    write_language_model(Path("chat"))
    write_language_model(Path("reasoner"), TEMPLATE.replace("{% endif", "<think> {% endif"))
    federated.train("mlp", "t.csv", clients=1, rounds=1, output="first", quiet=True)
    runs = [("accepted", options) for options in ACCEPTED]
    runs += [(f"later RoleML for .*{feature}", options) for feature, options in REFUSED]
    # Old sites can take part in this run, so it needs no feature. An old hub cannot build its coordinator.
    unknown_at_hub = "unexpected keyword argument 'downloads'"
    runs.append((unknown_at_hub, {"downloads": "small"}))
    for number, (_, options) in enumerate(runs):
        Path(str(number)).write_bytes(packed(**options))
        Submission.unpack(Path(str(number)).read_bytes())  # this version has each feature
    released_options, *lines = judge(package_of("a1609ed9"), len(runs))
    for (answer, options), line in zip(runs, lines, strict=True):
        assert re.search(answer, line), options
    later_options = {name for name, field in TRAINING.fields.items() if field.option.on_sites}
    later_options -= set(released_options.split())
    assert later_options <= {name for _, options in runs for name in options}, "add it to one of the lists"

    # A site checks the features first. It then refuses code that its owner has not allowed.
    has_feature = "accepted|is not allowed here, and the run is not signed"
    lacking = {
        RELEASE_1_1_0: NEW_IN_1_2_0 | NEW_IN_1_3_0 | NEW_IN_1_4_0 | UNRELEASED,
        RELEASE_1_2_0: NEW_IN_1_3_0 | NEW_IN_1_4_0 | UNRELEASED,
        RELEASE_1_3_0: NEW_IN_1_4_0 | UNRELEASED,
        LAST_RELEASE: UNRELEASED,
    }
    for version, features in lacking.items():
        missing = [f"later RoleML for .*{feature}" for feature in features]
        refusals = {answer: rf"{answer} \(version \d+\.\d+\.\d+\)" for answer in missing}
        _, *lines = judge(package_of(version), len(runs))
        for (answer, options), line in zip(runs, lines, strict=True):
            has_own_model = options.get("model") in ("some/model", "./chat", "./reasoner")
            needs_own_code = (
                has_own_model or "released_" in f"{options.get('reader')} {options.get('algorithm')}"
            )
            expected = refusals.get(answer, has_feature if needs_own_code else "accepted")
            assert re.search(expected, line), (version, options)


@pytest.mark.parametrize(
    ("name", "needs"),
    [("fedavgm", ["nesterov"]), ("roleml.library.mergers.FedAvgM", ["nesterov"]), ("mine.FedAvgM", [])],
)
def test_only_the_librarys_optimiser_needs_a_release_for_nesterov(name: str, needs: list[str]) -> None:
    optimizer = {"type": name, "options": {"nesterov": False}}
    roles = {"aggregator": {"class": "aggregator", "options": {"optimizer": optimizer}}}
    assert needed_features({"roles": {"server": roles}}, None, has_weights=False) == needs


def test_a_handwritten_run_that_personalises_needs_a_release() -> None:
    coordinator = {"class": "coordinator", "options": {"algorithm": {"type": name_of(FineTuned)}}}
    config = {"roles": {"server": {"coordinator": coordinator}}}
    assert needed_features(config, None, has_weights=False) == ["personalize_copy"]


def test_a_current_hub_checks_that_an_own_coordinator_applies_its_options() -> None:
    study = Submission.unpack(packed(architecture="released_star.Star", updates="int8")).study
    server = study.configs({"north": "north"})["server"]
    assert server["roles"]["coordinator"]["options"]["must_apply"] == ["updates"]
