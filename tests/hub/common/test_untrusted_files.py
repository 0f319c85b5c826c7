"""A site's access to folders in which a run has left links and other traps."""

from __future__ import annotations

import os
import shutil
import stat
import sys

import pytest

from roleml.hub.at_hub.delivery import Delivery
from roleml.hub.common.availability import Availability
from roleml.hub.common.untrusted_files import MOST_DEPTH, open_regular_file, reclaim
from roleml.hub.site_rules.site_record import SiteRecord, SiteRun
from roleml.hub.site_rules.tracebacks import first_error_in

SECRET = "Traceback\n  frame\nsecret\n"
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a sandbox")


@pytest.fixture
def secret(tmp_path):
    file = tmp_path / "owner" / "secret"
    file.parent.mkdir()
    file.write_text(SECRET)
    file.chmod(0o400)
    yield file
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == (SECRET, 0o400)


@pytest.fixture
def folder(tmp_path, secret):
    folder = tmp_path / "runs" / "1"
    (folder / "inner").mkdir(parents=True)
    (folder / "inner" / "file").write_text("own")
    (folder / "inner" / "link").symlink_to(secret)
    (folder / "way").symlink_to(secret.parent)
    os.mkfifo(folder / "pipe")
    return folder


@pytest.mark.parametrize(
    "name", ["inner/link", "way/secret", "pipe", "pipe/x", "inner", "../../owner/secret"]
)
@pytest.mark.parametrize("has_posix", [True, False])
def test_only_a_regular_file_within_the_folder_opens(folder, name, has_posix, monkeypatch):
    monkeypatch.setattr("roleml.hub.common.untrusted_files.has_posix", lambda: has_posix)
    with open_regular_file(folder, "inner/file") as file:
        assert file.read() == b"own"
    with pytest.raises(OSError, match=r"link|regular|directory|of the run"):
        open_regular_file(folder, name)


def test_a_site_neither_reads_nor_writes_through_a_link(tmp_path, folder, secret):
    for name in ("errors.log", "transfer.txt", "available.json"):
        (folder / name).symlink_to(secret)
    record = SiteRecord(tmp_path)
    run = SiteRun("1", 1, "alice", "", "")
    assert (first_error_in(secret), first_error_in(record.error_log_of(run))) == ("secret", "")
    assert record.transfer_of(run) == ""
    record.show_transfer("1", "uploading")
    Availability(["north"]).write(folder)
    assert (record.transfer_of(run), Availability.read(folder).sites) == ("uploading", ["north"])


@pytest.mark.parametrize("linked", ["model.npz", "predictor.json"])
def test_the_hub_delivers_no_file_behind_a_link(tmp_path, folder, secret, linked):
    for name in ("model.npz", "predictor.json"):
        (folder / name).write_text("{}")
    (folder / linked).unlink()
    (folder / linked).symlink_to(secret)
    with pytest.raises(OSError, match="symbolic link"):
        Delivery.create(tmp_path / "delivery", None, b"", folder, 0.0)
    assert not (tmp_path / "delivery" / linked).exists()


@on_linux
def test_a_reclaimed_folder_has_only_regular_files_that_its_owner_can_use(folder):
    (folder / "inner" / "file").chmod(0o6002)
    (folder / "inner").chmod(0)
    folder.chmod(0o077)
    reclaim(folder)
    modes = {path.name: stat.S_IMODE(path.lstat().st_mode) for path in (folder, *folder.rglob("*"))}
    assert modes == {"1": 0o775, "inner": 0o700, "file": 0o600}


@on_linux
def test_a_tree_that_is_too_deep_for_python_can_be_removed_afterwards(folder):
    descriptor = os.open(folder, os.O_RDONLY)
    for _ in range(sys.getrecursionlimit() + 100):
        os.mkdir("level", dir_fd=descriptor)
        inner = os.open("level", os.O_RDONLY, dir_fd=descriptor)
        os.close(descriptor)
        descriptor = inner
    os.symlink("/", "deepest", dir_fd=descriptor)
    os.close(descriptor)
    reclaim(folder)
    assert max(len(path.relative_to(folder).parts) for path in folder.rglob("*")) == MOST_DEPTH
    assert not list(folder.rglob("deepest"))
    shutil.rmtree(folder)
