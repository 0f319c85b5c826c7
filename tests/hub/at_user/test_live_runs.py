"""The submissions of lists of actors, of runs without commands, and of elastic runs."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.experiments.experiment import Experiment
from roleml.hub.at_user.packing import Draft
from roleml.hub.common.signatures import public_key
from roleml.hub.common.submission import Study, Submission
from roleml.shared.usage import CommandError
from tests.hub.test_commands import Scripted, hub  # noqa: F401  # a fixture
from tests.hub.world import write
from tests.programs import ROOT

KEY = Path("keys/me.key")
CENTER, WORKER = "app_roles.Center", "app_roles.Worker"
HOSTS = {"worker1": "pi1", "worker2": "pi2"}
RUN = {
    "profiles": [{"name": "center"}, {"name": "worker", "count": 2}],
    "roles": {"center": {"center": CENTER}, "worker.*": {"worker": WORKER}},
    "relationship_rules": {"center": {"worker": "worker.*/worker"}},
}
COMMANDS = {"commands": ["call worker1/worker work"]}
NOTE = "note: a hub's run uses real machines with their own settings, and so leaves out "
ROLES = """
import roleml.essentials as rml

class Worker(rml.Role):
    def __init__(self, value=None):
        super().__init__()

class Center(Worker, rml.Runnable):
    def run(self): ...
"""


@pytest.fixture(autouse=True)
def _folder_with_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    public_key(KEY.parent, "me")
    Path("app_roles.py").write_text(ROLES)


def actors(center: Any = None, worker1: Any = None, **top: Any) -> dict[str, Any]:
    """Return a list of three actors, with further keys for the first two and for the file."""
    members = {"worker": ["worker1/worker", "worker2/worker"]}
    profiles = [
        {"name": "center", "roles": {"center": CENTER}, "relationships": members, **(center or {})},
        {"name": "worker1", "roles": {"worker": WORKER}, **(worker1 or {})},
        {"name": "worker2", "roles": {"worker": WORKER}},
    ]
    return {"profiles": profiles, **top}


def submitted(config: Any, said: list[str] | None = None, key: Path | None = KEY, **changes: Any) -> Study:
    """Return a file's study as a hub decodes it. `changes` are those of --set."""
    file = config if isinstance(config, Path) else write(Path("app.yaml"), config)
    submission = Draft.read(file, key, changes, {}).submission(([] if said is None else said).append)
    return Submission.unpack(submission.pack()).study


@pytest.mark.parametrize(
    ("config", "is_live"),
    [
        (actors(), True),
        (RUN, True),
        (RUN | {"experiment": {"commands": []}}, True),
        (RUN | {"experiment": COMMANDS, "fleet": {"elastic": True}}, True),
        (RUN | {"experiment": COMMANDS}, False),
        (RUN | {"experiment": COMMANDS, "fleet": {"elastic": False}, "wait_for_members_s": 5}, False),
    ],
)
def test_lists_of_actors_and_elastic_runs_and_runs_without_commands_are_live(
    config: Any, is_live: bool
) -> None:
    said: list[str] = []
    study = submitted(config, said)
    assert (study.is_live, bool(said)) == (is_live, is_live)
    assert study.experiment(HOSTS).commands is not None  # nobody can type any
    assert study.own_keys == {}


def test_a_list_gives_the_same_actors_at_a_hub_as_in_a_simulation() -> None:
    center = {
        "roles": {"center": {"class": CENTER, "options": {"value": 3}, "callers": "worker.*"}, "own": WORKER},
        "relationships": {
            "worker": "worker2/worker",
            "own": ["/own", "worker1"],
            "manager": ["worker1/worker"],
        },
        "relationship_links": {"helper": "worker"},
        "contacts": {"worker1": "pi1:80"},
    }
    study = submitted(actors(center, {"name": "worker1", "seed": 5}, experiment={"seed": 2}))
    simulated, at_hub = Experiment.load("app.yaml").actor_configs(), study.configs(HOSTS)
    assert at_hub.keys() == {"conductor", *simulated}
    for name, config in simulated.items():
        for key in ("roles", "relationship_links", "seed", "contacts"):
            assert (at_hub[name][key] or None) == config.get(key), (name, key)
    assert {name: list(map(str, each)) for name, each in at_hub["center"]["relationships"].items()} == {
        "worker": ["worker2/worker"],
        "own": ["center/own", "worker1/actor"],
        "manager": ["conductor/conductor", "worker1/worker"],
    }


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None, max_examples=60)
@given(st.lists(st.sampled_from([*"$@~^[]1-,/ x", "$c[", "$r[", "$t[", "$c[1-3]", "$t[$]"])).map("".join))
@example("$c[1-3]")
@example("@[broken]")
@example("costs $e[1-2] or $t[$]")
def test_text_that_looks_like_a_template_stays_text(text: str) -> None:
    role = {"class": WORKER, "options": {"value": {text: [text]}}}
    study = submitted(actors(worker1={"roles": {"worker": role}}))
    assert study.configs(HOSTS)["worker1"]["roles"] == {"worker": role}


def test_set_has_the_names_of_the_simulation_and_its_values_stay_text() -> None:
    config = actors({"roles": {"center": {"class": CENTER, "options": {"value": 1}}}}, fleet={"wait_s": 9})
    study = submitted(config, **{"center.value": "$c[1-2]", "seed": 7, "wait_s": 3, "fleet.elastic": True})
    center = study.configs(HOSTS)["center"]
    assert (center["roles"]["center"]["options"], center["seed"]) == ({"value": "$c[1-2]"}, 7)
    assert (study.fleet.wait_s, study.fleet.elastic) == (3, True)


def test_all_actors_get_the_seed_that_is_drawn_for_the_run() -> None:
    study = submitted(actors(experiment={"seed": -1}))
    (seed,) = {config["seed"] for config in study.configs(HOSTS).values()}
    assert seed >= 0


@pytest.mark.parametrize(
    "config",
    [
        actors(wait_for_members_s=5),
        actors(experiment={"actor": {"wait_for_members_s": 5}}),
        actors({"wait_for_members_s": 0}, {"wait_for_members_s": 9}, wait_for_members_s=5),
        actors(worker1={"wait_for_members_s": 9, "also_wait_for": ["worker2/worker"]}),
        RUN | {"wait_for_members_s": 5},
    ],
)
def test_each_actor_waits_for_the_same_members_as_in_a_simulation(config: Any) -> None:
    def waits(configs: Any) -> dict[str, Any]:
        keys = ("wait_for_members_s", "also_wait_for")
        return {name: list(map(configs[name].get, keys)) for name in ("center", *HOSTS)}

    at_hub = waits(submitted(config).configs(HOSTS))
    assert at_hub == waits(Experiment.load("app.yaml").actor_configs())
    assert "center/center" in at_hub["worker1"][1]


def test_nobody_waits_for_an_actor_that_the_run_leaves_out() -> None:
    study = submitted(actors(worker1={"also_wait_for": ["worker2/worker"]}, wait_for_members_s=5))
    assert study.configs({"worker1": "pi1"})["worker1"]["also_wait_for"] == ["center/center"]


@pytest.mark.parametrize("keys", [{"roles": {"extra": WORKER}}, {"also_wait_for": 3}])
def test_a_machine_rejects_other_keys_for_one_actor(keys: dict[str, Any]) -> None:
    study = replace(submitted(actors()), own_keys={"worker1": keys})
    with pytest.raises(ValueError, match=r"malformed|also_wait_for"):
        Submission.unpack(Submission.of(study).pack())


@pytest.mark.parametrize("config", [actors(), RUN], ids=["list", "run configuration"])
def test_the_keys_of_the_simulated_world_give_one_note_and_are_not_sent(config: Any) -> None:
    world = {"clock": "virtual", "devices": {"worker1": {"latency_ms": 5}}, "stored_tasks": True}
    world |= {"start_within_s": 3, "actor": {"checkpoint": "saved", "broker": "amqp://me:secret@host"}}
    said: list[str] = []
    study = submitted(config | {"experiment": world}, said)
    names = "'clock', 'devices', 'stored_tasks', 'start_within_s', 'checkpoint', 'broker'"
    assert [line for line in said if not line.startswith("actors ")] == [NOTE + names]
    assert study.config["experiment"] == {"commands": [], "actor": {}}
    assert "secret" not in repr(study)


@pytest.mark.parametrize(
    "keys",
    [
        {"allow_pickle": True},
        {"pickle_key_file": "key"},
        {"handshakes": ["worker2"]},
        {"handwaves": ["worker2"]},
        {"tracing": True},
        {"containerize": True},
        {"log_remote": False},
    ],
)
def test_a_key_that_a_hub_cannot_honour_is_refused_by_name(keys: dict[str, Any]) -> None:
    (key,) = keys
    with pytest.raises(ConfigError, match=rf"app.yaml:\d+:\d+: profiles\[1\].{key}: .*; remove '{key}'"):
        submitted(actors(worker1=keys))
    with pytest.raises(ConfigError, match=f"experiment.actor.{key}: "):
        submitted(RUN | {"experiment": {"actor": keys}})


def test_harmless_values_of_such_keys_are_accepted() -> None:
    assert submitted(actors({"allow_pickle": False, "tracing": None, "log_remote": True})).is_live


def test_actors_may_only_have_the_same_folder_of_modules() -> None:
    Path("code").mkdir()
    Path("code/live_roles.py").write_text("from app_roles import Center")
    config = actors({"roles": {"center": "live_roles.Center"}, "src": "code"})
    with pytest.raises(ConfigError, match=r"profiles\[0\].src: at a hub, all actors share one 'src'"):
        submitted(config)
    config["profiles"] = [each | {"src": "code"} for each in config["profiles"]]
    assert "live_roles.py" in submitted(config).files


@pytest.mark.parametrize(
    ("config", "error"),
    [
        (actors({"name": "conductor"}), "has its own actor 'conductor'; rename yours"),
        (actors({"name": "hub-recorder"}), "has its own actor 'hub-recorder'"),
        (actors(worker1={"count": 2}), r"profiles\[1\].count: a list of actors has no"),
        (actors({"relationships": {"worker": "a/b/c"}}), "'a/b/c' is not a role instance"),
        (actors({"roles": {"center": WORKER}}), "does not say when the run ends; .* a role with run"),
        (actors(fleet={"actors": "x"}), "no actor matches x"),
        (actors(fleet={"open": True}), "cannot be open"),
        (actors(fleet={"open": True, "elastic": True}), "cannot be both 'elastic' and 'open'"),
        ({"statistics": {"data": "t.csv"}, "fleet": {"elastic": True}}, "write 'open: true' instead"),
        (
            actors(experiment={"result": "center/centre"}),
            "no role center/centre; did you mean 'center/center'",
        ),
        (actors(experiment={"result": "worker1/worker"}), r"worker1/worker has no run\(\)"),
        (actors(experiment={"result": "center/center"}, fleet={"actors": ".*"}), "would run on a site"),
        (RUN | {"experiment": {"result": "center/center", **COMMANDS}}, "remove 'result', or the commands"),
    ],
)
def test_a_run_that_cannot_work_at_a_hub_is_refused(config: Any, error: str) -> None:
    with pytest.raises((CommandError, ConfigError), match=error):
        submitted(config)


def test_only_an_elastic_run_needs_a_signature() -> None:
    assert submitted(actors(), key=None).is_live
    with pytest.raises(CommandError, match="an 'elastic' run needs a signature; add --sign KEY"):
        submitted(actors(fleet={"elastic": True}), key=None)


def test_a_class_that_only_the_sites_have_may_end_the_run() -> None:
    config = actors({"roles": {"center": WORKER}}, {"roles": {"worker": "only_on_boards.Sensor"}})
    assert submitted(config).is_live


def test_submit_prints_where_the_actors_run_and_which_files_leave(
    request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]
) -> None:
    scripted: Scripted = request.getfixturevalue("hub")
    write(Path("app.yaml"), actors(experiment={"clock": "virtual"}))
    assert main(["submit", "app.yaml", "--sign", str(KEY)]) == 0
    assert capsys.readouterr().err.splitlines()[:4] == [
        NOTE + "'clock'",
        "actors on sites: worker1, worker2",
        "actors at the hub: center ('actors' in 'fleet' changes that)",
        "sending 1 file: app_roles.py",
    ]
    assert scripted.orders[0].actors == ["worker1", "worker2"]


@pytest.mark.parametrize(
    ("name", "on_sites", "module"),
    [
        ("rl", ["fast1", "fast2", "killed", "slow"], "reinforce.py"),
        pytest.param("pipeline", ["tail1", "tail2"], "stages.py", marks=pytest.mark.slow),
    ],
)
def test_an_example_is_submitted_as_it_is_simulated(name: str, on_sites: list[str], module: str) -> None:
    file = ROOT / "examples" / name / "config.yaml"
    study = submitted(file)
    assert (study.actors, list(study.files)) == (on_sites, [module])
    at_hub = study.configs({actor: actor for actor in on_sites})
    for actor, config in Experiment.load(file).actor_configs().items():
        assert at_hub[actor]["roles"] == config["roles"]


@pytest.mark.parametrize(
    ("fleet", "is_noted"),
    [({"elastic": True, "at_least": 1}, True), ({"elastic": True}, False), ({"at_least": 1}, False)],
)
def test_a_note_says_if_the_work_would_wait_for_actors_without_a_site(fleet: Any, is_noted: bool) -> None:
    said: list[str] = []
    submitted(actors(fleet=fleet, wait_for_members_s=60), said)
    assert any("also waits for actors without a site" in line for line in said) == is_noted


@pytest.mark.parametrize("key", [None, KEY])
def test_a_note_says_that_an_unsigned_run_lacks_its_own_code(key: Path | None) -> None:
    Path("my_roles.py").write_text("import roleml.essentials as rml\nclass Idle(rml.Role): ...")
    said: list[str] = []
    submitted(actors(worker1={"roles": {"worker": "my_roles.Idle"}}), said, key)
    assert any("add --sign KEY" in line and "my_roles" in line for line in said) == (key is None)


@pytest.mark.parametrize("section", [{}, {"experiment": COMMANDS}])
@pytest.mark.parametrize(("count", "changes"), [(10_000, {}), (2, {"count": 10_000})])
def test_too_many_actors_are_rejected_before_they_are_expanded(
    monkeypatch: pytest.MonkeyPatch, section: dict[str, Any], count: int, changes: dict[str, int]
) -> None:
    monkeypatch.setattr("roleml.experiments.experiment.expand", lambda *_, **__: pytest.fail("expanded"))
    config = {**RUN, **section, "profiles": [{"name": "center"}, {"name": "worker", "count": count}]}
    with pytest.raises(CommandError, match="has 10,001 actors, and the limit 'submitted actors' is 10,000"):
        submitted(config, **changes)
