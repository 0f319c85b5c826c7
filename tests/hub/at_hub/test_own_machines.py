"""`roleml hub init --own-machines`: the keys, the rules, and the studies that it must leave alone."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from roleml.cli.main import main
from roleml.hub.common.signatures import public_key
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from tests.broker.node import Node
from tests.hub.at_hub.test_init import PLAIN, in_folder, users  # noqa: F401  # fixtures
from tests.programs import Program

pytestmark = pytest.mark.slow

WARNING = "user of this hub can read all data of its sites, and with a key run any code there"
FIRST = ("--own-machines", "--sites", "pi1,pi2", "--users", "me", "--admins", "boss")
WORKER = """
import pathlib
import roleml.essentials as rml

class Worker(rml.Role):
    @rml.Task()
    def work(self, *_):
        pathlib.Path({file!r}).touch()
"""


@pytest.fixture
def init(request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]):
    """Return a function that calls `hub init lab`, checks the exit code, and returns the output."""
    request.getfixturevalue("users")

    def call(*words: str, code: int = 0) -> str:
        assert main(["hub", "init", "lab", *PLAIN, *words]) == code
        return "".join(capsys.readouterr())

    return call


def site(name: str) -> DeviceSettings:
    return read_settings(DeviceSettings, Path(f"lab/{name}.invitation"))


def hub_trusts() -> dict[str, str]:
    return read_settings(HubSettings, Path("lab/hub.yaml")).trusts


def keys_of(*names: str) -> dict[str, str]:
    assert all(Path(f"lab/keys/{name}.key").exists() for name in names)
    return {name: public_key(Path("lab/keys"), name) for name in names}


def files() -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in Path("lab").rglob("*") if file.is_file()}


def assert_trusts_without_rules(name: str, trusts: dict[str, str]) -> None:
    settings = site(name)
    assert settings.trusts == trusts
    assert (settings.approve, settings.has_keys, settings.withholds_identifiers) == (False, False, False)
    assert settings.rules_of_process == {}
    assert WARNING in Path(f"lab/{name}.invitation").read_text()


def test_the_hub_and_all_sites_trust_a_key_of_each_user(init) -> None:
    output = init(*FIRST)
    assert hub_trusts() == keys_of("me", "boss")
    for name in ("pi1", "pi2"):
        assert_trusts_without_rules(name, keys_of("me", "boss"))
    assert WARNING in output
    assert "roleml join pi1.invitation\n" in output
    assert f"--broker {Path('lab/me.invitation')} --sign {Path('lab/keys/me.key')}" in output


@pytest.mark.posix
def test_a_private_key_is_only_in_its_own_private_file(init) -> None:
    output = init(*FIRST) + init("--sites", "pi3", "--users", "you")
    for key in map(Path, ("lab/keys/me.key", "lab/keys/boss.key", "lab/keys/you.key")):
        secret = key.read_text().strip()
        assert [file for file, content in files().items() if secret.encode() in content] == [key]
        assert secret not in output
        assert key.stat().st_mode & 0o077 == 0


def test_a_later_site_gets_the_same_settings_and_the_warning(init) -> None:
    init(*FIRST)
    output = init("--sites", "pi3")
    assert_trusts_without_rules("pi3", keys_of("me", "boss"))
    assert WARNING in output
    assert "accept the keys" not in output
    assert "min_count" not in output
    assert WARNING not in init("--rotate", "pi1")


def test_a_later_user_gets_a_key_and_the_earlier_sites_get_a_line(init) -> None:
    init(*FIRST)
    before = keys_of("me", "boss")
    output = init("--users", "you")
    trusts = before | keys_of("you")
    (line,) = (each for each in output.splitlines() if each.strip().startswith("trusts:"))
    assert yaml.safe_load(line) == {"trusts": trusts}
    assert (hub_trusts(), site("pi1").trusts) == (trusts, before)
    init("--sites", "pi3")
    assert site("pi3").trusts == trusts


def test_a_user_who_replaces_another_does_not_bring_back_the_removed_key(init) -> None:
    init(*FIRST)
    init("--remove", "me", "--users", "you", "--sites", "pi3")
    assert hub_trusts() == site("pi3").trusts == keys_of("boss", "you")
    assert site("pi1").trusts == keys_of("boss")


def test_a_device_file_adds_to_the_settings_and_the_keys(init) -> None:
    other = public_key(Path("elsewhere"), "guest")
    Path("rules.yaml").write_text(f"{{threads: 2, environment: {{A: b}}, trusts: {{guest: '{other}'}}}}")
    init(*FIRST, "--device-file", "rules.yaml")
    init("--sites", "pi3")
    for name in ("pi1", "pi3"):
        assert_trusts_without_rules(name, {"guest": other, **keys_of("me", "boss")})
        assert (site(name).threads, site(name).environment) == (2, {"A": "b"})


@pytest.mark.parametrize("kept", ["*", "hub.yaml", "roleml-rules.yaml", "north.invitation"])
def test_the_flag_changes_nothing_of_an_existing_study(init, kept: str) -> None:
    init("--sites", "north,south", "--users", "alice")
    for file in set(files()) - set(Path("lab").glob(kept)):
        file.unlink()
    before = files()
    assert "only for a new folder" in init(*FIRST, code=2)
    assert files() == before


def test_the_flag_is_refused_for_a_hub_that_has_it_already(init) -> None:
    init(*FIRST)
    before = files()
    assert "repeat the command without the flag" in init("--own-machines", "--sites", "pi3", code=2)
    assert files() == before


def test_an_interrupted_first_call_can_be_repeated(init) -> None:
    init(*FIRST)
    before = keys_of("me", "boss")
    Path("lab/hub.yaml").unlink()  # it is written last
    Path("lab/pi2.invitation").unlink()
    init(*FIRST)
    assert hub_trusts() == before
    assert_trusts_without_rules("pi2", before)


def test_a_refused_first_call_does_not_weaken_a_later_study(init) -> None:
    init("--own-machines", "--sites", "pi1", code=2)
    output = init("--sites", "north", "--users", "alice") + init("--users", "bob")
    assert (site("north").approve, site("north").trusts, hub_trusts()) == (True, {}, {})
    assert WARNING not in output
    assert not Path("lab/keys").exists()


@pytest.mark.broker
def test_a_later_site_runs_the_users_code_without_any_edit(managed_node: Node, tmp_path: Path) -> None:
    node = managed_node
    options = ["--broker", node.url(node.admin, node.admin)]
    options += ["--management", f"http://127.0.0.1:{node.management_port}"]
    Path("app.py").write_text(WORKER.format(file=str(tmp_path / "worked")))
    config = {
        "profiles": [{"name": "worker1"}],
        "roles": {"worker1": {"worker": "app.Worker"}},
        "experiment": {"commands": ["call worker1/worker work"]},
    }
    Path("app.yaml").write_text(yaml.safe_dump(config))
    assert main(["hub", "init", "own", *options, "--own-machines", "--sites", "pi1", "--users", "me"]) == 0
    try:
        assert main(["hub", "init", "own", *options, "--sites", "pi2"]) == 0
        Path("pi2").mkdir()
        shutil.move("own/pi2.invitation", "pi2")
        with (
            Program(tmp_path, "roleml", "hub", "own/hub.yaml"),
            Program(tmp_path / "pi2", "roleml", "join", "pi2.invitation") as later_site,
        ):
            later_site.line_with("stands by")
            login = ["--broker", "own/me.invitation", "--sign", "own/keys/me.key"]
            assert main(["submit", "app.yaml", *login, "--watch"]) == 0
    finally:
        node.delete_vhost("own")
    assert Path("worked").exists()
