"""The keys that sites make themselves, on their way through the hub."""

from __future__ import annotations

import hashlib
import logging
import os
import re
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.hub.at_hub.key_directory import KeyDirectory
from roleml.hub.common.messages import CheckIn
from roleml.hub.site_rules.keyring import Keyring, fingerprint
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.servers import OwnerPageServer
from roleml.library.secure.identity import read_identity, read_public
from roleml.shared.usage import CommandError
from tests.hub.test_commands import ask
from tests.proxy import serving

SITES = ["north", "south"]


class Sites:
    """A hub's directory, and sites that check in when they are told to."""

    def __init__(self, folder: Path, caplog: pytest.LogCaptureFixture) -> None:
        self.folder, self.caplog, self.hub = folder, caplog, HubSettings()
        self.directory, self.rings = KeyDirectory(folder / "keys.json"), {}

    def settings(self, name: str, **more: Any) -> DeviceSettings:
        return replace(DeviceSettings(folder=str(self.folder / name), name=name, sites=SITES), **more)

    def check_in(self, name: str, **more: Any) -> str:
        """Return the last line that the site has logged, if any."""
        ring, settings = self.rings.setdefault(name, Keyring()), self.settings(name, **more)
        told = CheckIn(**ring.check_in_fields(settings))
        self.directory.record(name, told.key)
        self.caplog.clear()
        ring.update(settings, self.directory.offer(self.hub)[0])
        return "".join(self.caplog.messages[-1:])

    def reinstall(self, name: str) -> str:
        shutil.rmtree(self.folder / name)
        del self.rings[name]
        return self.check_in(name)

    def accepted(self, name: str) -> dict[str, bytes]:
        return read_public(self.folder / name / "keys")


@pytest.fixture
def sites(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Sites:
    caplog.set_level(logging.INFO, "roleml.hub")
    found = Sites(tmp_path, caplog)
    assert "Not joined yet: south" in found.check_in("north")
    found.printed = [printed(found.check_in(name)) for name in ("south", "north")]
    return found


def printed(line: str) -> str:
    return re.search(r"\w{4}(-\w{4}){9}", line)[0]


def test_sites_print_the_same_fingerprint_and_keep_their_private_keys(sites: Sites) -> None:
    digest = hashlib.sha256((sites.folder / "north/keys/public.txt").read_bytes()).hexdigest()[:40]
    assert [each.replace("-", "") for each in sites.printed] == [digest] * 2
    north, south = (read_identity(sites.folder / name / "keys", name) for name in SITES)
    south.verify("north", north.sign(b"text"), b"text", "a text")
    private = sites.folder / "north/keys/north.key"
    assert private.stat().st_mode & 0o077 == 0
    assert private.read_text().strip() not in (sites.folder / "keys.json").read_text()
    assert (sites.check_in("north"), sites.rings["north"].refusal(SITES)) == ("", "")


def test_restarts_change_no_key(sites: Sites) -> None:
    sites.directory, sites.rings = KeyDirectory(sites.folder / "keys.json"), {}
    assert printed(sites.check_in("north")) == sites.printed[0]


def test_a_changed_key_needs_consent_even_after_a_restart(sites: Sites) -> None:
    before, new = sites.accepted("north"), printed(sites.reinstall("south"))
    del sites.rings["north"]
    line = sites.check_in("north", accept_keys=sites.printed[0])
    assert "(changed: south)" in line
    assert line.endswith(f"--accept-keys {new}")
    assert "the new signing key of south" in sites.rings["north"].refusal(SITES)
    assert (sites.accepted("north"), sites.rings["north"].refusal(["north"])) == (before, "")
    sites.check_in("north", accept_keys=new)
    assert (sites.accepted("north"), sites.rings["north"].refusal(SITES)) == (sites.accepted("south"), "")


def test_a_site_that_was_not_in_the_invitation_needs_consent(sites: Sites) -> None:
    sites.check_in("west")
    assert "(new: west). This site takes no part" in sites.check_in("north")
    assert "west" in sites.rings["north"].refusal(["north", "west"])
    sites.check_in("north", sites=[*SITES, "west"])
    assert list(sites.accepted("north")) == [*SITES, "west"]


def test_a_removed_site_cannot_return_with_another_key(sites: Sites) -> None:
    sites.hub = HubSettings(devices=["north"])
    line = sites.check_in("north")
    assert "(removed: south). No run needs your consent" in line
    assert sites.rings["north"].refusal(["north", "south"]) == ""
    sites.check_in("north", accept_keys=printed(line))
    sites.hub = HubSettings()
    sites.reinstall("south")
    del sites.rings["north"]
    assert "(new: south)" in sites.check_in("north")
    assert list(sites.accepted("north")) == ["north"]


def test_a_device_takes_neither_its_own_key_nor_a_malformed_one_from_the_hub(sites: Sites) -> None:
    before = sites.accepted("north")
    offer = {"north": "0" * 64, "south": before["south"].hex(), "x:y\nwest": "1" * 64, "east": "zz"}
    sites.rings["north"].update(sites.settings("north", accept_keys=fingerprint(offer)), offer)
    assert (sites.accepted("north"), sites.rings["north"].refusal(offer)) == (before, "")


def test_a_new_key_is_on_the_disk_before_it_is_named(sites: Sites, monkeypatch) -> None:
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    Keyring().open(sites.settings("west"))
    folder = sites.folder / "west/keys"
    assert {path.stat().st_ino for path in (folder, folder / "west.key", folder / "public.txt")} <= synced
    assert (folder / "west.key").stat().st_mode & 0o777 == 0o600


def test_a_site_keeps_its_key_if_the_public_keys_are_lost(sites: Sites, caplog) -> None:
    before = sites.accepted("north")
    (sites.folder / "north/keys/public.txt").write_text("")
    Keyring().open(sites.settings("north"))
    assert sites.accepted("north") == {"north": before["north"]}
    assert "has lost keys" in caplog.text


def test_a_lost_key_and_a_damaged_directory_get_warnings(sites: Sites, caplog) -> None:
    (sites.folder / "north/keys/north.key").unlink()
    (sites.folder / "keys.json").write_text("")
    caplog.clear()
    Keyring().open(sites.settings("north"))
    KeyDirectory(sites.folder / "keys.json").load()
    assert [record.levelname for record in caplog.records] == ["WARNING", "WARNING"]


def test_keys_that_cannot_be_used_end_the_start(sites: Sites) -> None:
    with pytest.raises(CommandError, match="remove 'sites', or unset ROLEML_KEYS"):
        Keyring().open(sites.settings("north", environment={"ROLEML_KEYS": "keys"}))
    (sites.folder / "north/keys/north.key").write_text("12")
    with pytest.raises(CommandError, match="are damaged; restore that folder"):
        Keyring().open(sites.settings("north"))


@pytest.mark.parametrize("way", ["command", "button"])
def test_an_owner_consents_to_exactly_the_keys_that_she_has_compared(sites: Sites, way: str) -> None:
    record = SiteRecord(sites.folder / "north")
    record.file.touch()
    sites.check_in("west")
    outdated = printed(sites.check_in("north"))
    sites.reinstall("west")
    current = printed(sites.check_in("north"))
    with serving(OwnerPageServer(record)) as pages:
        assert f'action="keys?fingerprint={current}"'.encode() in ask(pages, f"keys?fingerprint={current}")[2]
        for given, unaccepted in ((outdated, ["west"]), (current, [])):
            if way == "command":
                assert main(["runs", str(record.folder), "--accept-keys", given]) == (2 if unaccepted else 0)
            else:
                ask(pages, f"keys?fingerprint={given}", "POST")
            sites.check_in("north")
            assert (
                sites.rings["north"].check_in_fields(sites.settings("north"))["unaccepted_keys"] == unaccepted
            )
        assert b"Accept the keys" not in ask(pages, "")[2]


@pytest.mark.parametrize("way", ["never", "command", "button", "setting"])
def test_owners_compare_the_keys_in_use_and_after_a_confirmation_a_late_key_needs_consent(
    sites: Sites, way: str, capsys: pytest.CaptureFixture[str]
) -> None:
    invited, record = [*SITES, "west"], SiteRecord(sites.folder / "north")
    record.file.touch()
    logged, compared = sites.check_in("north", sites=invited), sites.printed[0]
    main(["runs", str(record.folder)])
    with serving(OwnerPageServer(record)) as pages:
        for text in (logged, capsys.readouterr().err, ask(pages, "")[2].decode()):
            for words in ("north, south", compared, "Not joined yet: west", "still trust the hub"):
                assert words in text
        if way == "command":
            assert main(["runs", str(record.folder), "--accept-keys", compared]) == 0
        elif way == "button":
            ask(pages, f"keys?fingerprint={compared}", "POST")
        elif way == "setting":
            sites.check_in("north", sites=invited, accept_keys=compared)
    del sites.rings["north"]
    sites.check_in("west")
    line = sites.check_in("north", sites=invited)
    assert list(sites.accepted("north")) == (invited if way == "never" else SITES)
    assert main(["runs", str(record.folder), "--accept-keys", printed(line)]) == 0
    assert "You have confirmed it" in sites.check_in("north", sites=invited)
    assert list(sites.accepted("north")) == invited


def test_an_owner_who_names_another_fingerprint_trusts_no_first_key(sites: Sites) -> None:
    sites.check_in("west")
    line = sites.check_in("north", sites=[*SITES, "west"], accept_keys=fingerprint({}))
    assert ("(new: west)" in line, list(sites.accepted("north"))) == (True, SITES)


def test_the_first_owner_is_not_asked_to_confirm_her_own_key(tmp_path: Path, caplog) -> None:
    caplog.set_level(logging.INFO, "roleml.hub")
    line = Sites(tmp_path, caplog).check_in("north")
    assert ("nothing to compare" in line, "--accept-keys" in line) == (True, False)
