"""The delivered models in a site's folder, and the one path that names the newest."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import struct
import subprocess
import time
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hub.at_site import delivered_models
from roleml.hub.at_site.delivered_models import KEPT_MODELS, DeliveredModels, check_offer, delivered_folder
from roleml.hub.common.delivery import Offer, OfferedFile
from roleml.runs.newest_model import NEWEST, newest_model_in
from roleml.shared.usage import CommandError
from tests.access import APP, assert_readers, encoded, give_foreign_group

NAMES = ("submission", "predictor.json", "model.npz")


def offer_of(number, owner="alice", name="wear", submitted=None):
    content = b"%d" % number
    files = dict.fromkeys(NAMES, OfferedFile(len(content), hashlib.sha256(content).hexdigest()))
    digest = hashlib.sha256(f"{number}{submitted}".encode()).hexdigest()[:32]
    return Offer(number, owner, name, digest, submitted or float(number), files)


def store(site, offer):
    models = DeliveredModels(site)
    for name in offer.files:
        models.append(offer, name, b"%d" % offer.number)
        models.verify(offer, name)
    models.complete(offer, {})
    models.update_newest(offer)


def newest(site, owner="alice", name="wear"):
    return int((newest_model_in(delivered_folder(site, owner, name)) / "model.npz").read_text())


def kept(site):
    return sorted(int(file.read_text()) for file in site.glob("delivered/alice/wear/*/model.npz"))


@pytest.mark.parametrize("numbers", list(permutations([8, 9, 10, 11]))[::5])
def test_the_last_submitted_models_stay_in_whatever_order_they_arrive(tmp_path, numbers):
    for count, number in enumerate(numbers, 1):
        store(tmp_path, offer_of(number))
        assert newest(tmp_path) == max(numbers[:count])
        assert kept(tmp_path) == sorted(numbers[:count])[-KEPT_MODELS:]


def test_the_first_run_of_a_hub_that_was_set_up_again_is_the_newest(tmp_path):
    store(tmp_path, offer_of(40))
    store(tmp_path, offer_of(1, submitted=50.0))
    assert newest(tmp_path) == 1


def test_a_hub_that_was_set_up_again_wins_over_models_from_the_future(tmp_path):
    now = time.time()
    store(tmp_path, offer_of(39, submitted=now - 100))
    store(tmp_path, offer_of(40, submitted=now + 30 * 86400))
    store(tmp_path, offer_of(41, submitted=now + 30 * 86400 + 1))
    assert newest(tmp_path) == 41
    store(tmp_path, offer_of(1, submitted=now))
    store(tmp_path, offer_of(2, submitted=now + 1))
    assert (newest(tmp_path), kept(tmp_path)) == (2, [1, 2, 41])


@pytest.fixture
def _umask_of_the_service():
    before = os.umask(0o077)
    yield
    os.umask(before)


def modes(folder):
    """Return the folder modes and the file modes that occur below a folder."""
    paths = [each for each in folder.rglob("*") if ".drafts" not in each.parts]
    return [
        {each.stat().st_mode & 0o777 for each in paths if each.is_dir() == kind} for kind in (True, False)
    ]


@pytest.mark.posix
@pytest.mark.usefixtures("_umask_of_the_service")
@pytest.mark.parametrize(
    ("given", "expected"),
    [("u+r", [0o700, 0o600]), ("g+rX", [0o750, 0o640]), ("a+rX", [0o755, 0o644])],
)
def test_the_access_that_an_owner_has_given_lasts(tmp_path, given, expected):
    store(tmp_path, offer_of(1))
    subprocess.run(["chmod", "-R", given, tmp_path / "delivered"], check=True)
    for offer in (offer_of(2), offer_of(3, name="other"), offer_of(4, owner="bob"), offer_of(1)):
        store(tmp_path, offer)
    assert modes(tmp_path / "delivered") == [{mode} for mode in expected]


@pytest.mark.posix
@pytest.mark.usefixtures("_umask_of_the_service")
def test_new_models_get_the_group_of_their_folder(tmp_path, monkeypatch, caplog):
    store(tmp_path, offer_of(1))
    folder = delivered_folder(tmp_path, "alice", "wear")
    group = 4321 if os.geteuid() == 0 else max(os.getgroups())
    os.chown(folder, -1, group)
    folder.chmod(0o750)
    store(tmp_path, offer_of(2))
    model = newest_model_in(folder)
    assert {each.stat().st_gid for each in (folder / NEWEST, model, *model.iterdir())} == {group}

    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "chown", refuse)
    store(tmp_path, offer_of(3))
    assert newest(tmp_path) == 3
    is_own_group = group == os.getegid()
    assert ("not in the folder's group" in caplog.text) != is_own_group
    assert bool(newest_model_in(folder).stat().st_mode & 0o070) == is_own_group


@pytest.mark.posix
@pytest.mark.usefixtures("_umask_of_the_service")
def test_new_models_get_the_access_list_of_their_folder(tmp_path):
    def access_list(owner, user, mask):
        """Encode a list in which only the owner and the user 4321 have rights."""
        entries = [(1, owner, -1), (2, user, 4321), (4, 0, -1), (16, mask, -1), (32, 0, -1)]
        return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)

    store(tmp_path, offer_of(1))
    folder = delivered_folder(tmp_path, "alice", "wear")
    os.setxattr(folder, "system.posix_acl_access", access_list(7, 5, 5))
    store(tmp_path, offer_of(2))
    model = newest_model_in(folder)
    assert os.getxattr(model, "system.posix_acl_access") == access_list(7, 5, 5)
    for file in (folder / NEWEST, model / "model.npz"):
        assert os.getxattr(file, "system.posix_acl_access") == access_list(6, 5, 4)


@pytest.mark.posix
@pytest.mark.usefixtures("_umask_of_the_service")
@pytest.mark.parametrize("has_default_list", [False, True])
def test_an_access_list_holds_in_a_folder_of_a_foreign_group(tmp_path, monkeypatch, caplog, has_default_list):
    delivered = tmp_path / "delivered"
    delivered.mkdir()
    group = give_foreign_group(delivered, monkeypatch)
    os.setxattr(delivered, "system.posix_acl_access", encoded(f"u::7,u:{APP}:5,g::5,m::5,o::0"))
    if has_default_list:
        os.setxattr(delivered, "system.posix_acl_default", encoded("u::7,g::5,m::5,o::0"))
    store(tmp_path, offer_of(1))
    assert not caplog.text
    expected = encoded(f"u::7,u:{APP}:5,g::0,g:{group}:5,m::5,o::0")
    assert os.getxattr(delivered / "alice", "system.posix_acl_access") == expected
    folder = delivered_folder(tmp_path, "alice", "wear")
    for file in (folder / NEWEST, newest_model_in(folder) / "model.npz"):
        assert_readers(delivered, file, app=True, old_group=True)


@pytest.mark.posix
@pytest.mark.usefixtures("_umask_of_the_service")
def test_a_foreign_group_does_not_matter_if_all_may_read_the_folder(tmp_path, monkeypatch, caplog):
    delivered = tmp_path / "delivered"
    delivered.mkdir()
    delivered.chmod(0o755)
    give_foreign_group(delivered, monkeypatch)
    store(tmp_path, offer_of(1))
    assert (modes(delivered), caplog.text) == ([{0o755}, {0o644}], "")


def test_an_old_model_that_cannot_be_deleted_causes_only_a_warning(tmp_path, monkeypatch, caplog):
    rename = delivered_models.rename

    def as_on_an_overlay(source, target):
        if source.name.startswith("run-1-"):
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        rename(source, target)

    store(tmp_path, offer_of(1))
    monkeypatch.setattr(delivered_models, "rename", as_on_an_overlay)
    for number in range(2, 6):
        store(tmp_path, offer_of(number))
    assert (newest(tmp_path), kept(tmp_path)) == (5, [1, 3, 4, 5])
    assert "cannot be deleted" in caplog.text


def test_a_damaged_model_in_use_is_reported_without_a_hub(tmp_path, caplog):
    models = DeliveredModels(tmp_path)
    store(tmp_path, offer_of(1))
    models.warn_about_damage()
    assert not caplog.text
    (models.folder_of(offer_of(1)) / "model.npz").write_text("2")
    models.warn_about_damage()
    assert "is damaged (model.npz)" in caplog.text


def test_pruning_leaves_other_names_users_and_personal_models(tmp_path):
    personal = tmp_path / "models" / "run-1" / "model.npz"
    personal.parent.mkdir(parents=True)
    personal.write_text("own")
    store(tmp_path, offer_of(1, owner="bob"))
    store(tmp_path, offer_of(2, name="heat"))
    for number in range(3, 8):
        store(tmp_path, offer_of(number))
    assert (newest(tmp_path, owner="bob"), newest(tmp_path, name="heat"), kept(tmp_path)) == (1, 2, [5, 6, 7])
    assert personal.read_text() == "own"


@pytest.mark.parametrize("step", ["rename", "set_newest_model"])
def test_a_power_cut_leaves_the_earlier_model(tmp_path, monkeypatch, step):
    def cut(*_):
        raise KeyboardInterrupt

    store(tmp_path, offer_of(1))
    monkeypatch.setattr(delivered_models, step, cut)
    with pytest.raises(KeyboardInterrupt):
        store(tmp_path, offer_of(2))
    assert newest(tmp_path) == 1


def test_a_file_with_another_digest_is_deleted(tmp_path):
    models, offer = DeliveredModels(tmp_path), offer_of(1)
    models.append(offer, "model.npz", b"2")
    with pytest.raises(ValueError, match="does not match its digest"):
        models.verify(offer, "model.npz")
    assert models.received_bytes(offer, "model.npz") == 0


def test_a_folder_of_a_later_format_is_neither_used_nor_deleted(tmp_path):
    later = delivered_folder(tmp_path, "alice", "wear") / "run-99-0123abcd"
    later.mkdir(parents=True)
    (later / "delivery.json").write_text(json.dumps({"format": 2}))
    for number in range(1, 6):
        store(tmp_path, offer_of(number))
    assert (newest(tmp_path), later.exists()) == (5, True)


@pytest.mark.parametrize(
    "change",
    [
        {"owner": "../up"},
        {"owner": ""},
        {"name": ".."},
        {"name": "a/b"},
        {"name": "Wear"},
        {"name": "nul"},
        {"digest": "../" * 10 + "ab"},
        {"number": -1},
        {"files": dict.fromkeys([*NAMES, "../model.npz"], OfferedFile(1, ""))},
        {"files": dict.fromkeys([*NAMES[:2], "model.pkl"], OfferedFile(1, ""))},
    ],
)
def test_an_offer_with_an_unsafe_name_is_rejected(change):
    check_offer(offer_of(1))
    with pytest.raises(ValueError, match=r"name|malformed|not part of a model"):
        check_offer(replace(offer_of(1), **change))


@pytest.mark.parametrize("text", ["..", "", "run-1-0123abcd"])
def test_a_damaged_pointer_is_an_error(tmp_path: Path, text):
    assert newest_model_in(tmp_path) == tmp_path
    (tmp_path / NEWEST).write_text(text)
    with pytest.raises(CommandError, match="does not name a model"):
        newest_model_in(tmp_path)


@pytest.mark.parametrize(
    "path", ["delivered", "delivered/alice", "delivered/alice/waer", "delivered/bob/wear"]
)
def test_a_wrong_path_is_answered_with_the_delivered_models(tmp_path: Path, capsys, path):
    store(tmp_path, offer_of(1))
    assert main(["predict", str(tmp_path / path), "new.csv"]) == 2
    assert str(delivered_folder(tmp_path, "alice", "wear")) in capsys.readouterr().err


def test_a_user_gets_no_folder_that_the_file_system_shares_with_another(tmp_path, monkeypatch):
    store(tmp_path, offer_of(1))
    monkeypatch.setattr(
        delivered_models,
        "delivered_folder",
        lambda site, owner, name: delivered_folder(site, owner.lower(), name),
    )
    with pytest.raises(OSError, match="models of another user"):
        store(tmp_path, offer_of(2, owner="Alice"))
    assert kept(tmp_path) == [1]
