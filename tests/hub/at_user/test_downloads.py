"""The local copy of a run's folder downloads only what is new."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from roleml.hub.at_user.downloads import RunCopy, fetch
from roleml.hub.common.messages import RunView
from roleml.runs.folder import RUN
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S

VIEW = RunView(1, "alice", "study", "running")


class Hub:
    """A hub that sends four bytes at a time. A file without content was deleted after the listing."""

    def __init__(self, files: dict[str, bytes | None]) -> None:
        self.files = files
        self.read: list[tuple[str, int]] = []

    def wait(self, *_: object) -> RunView:
        return VIEW

    def ask(self, what: str, number: int, name: str = "", offset: int = 0) -> Any:
        if what == "list-files":
            return {name: (len(content or b""), 0) for name, content in self.files.items()}
        self.read.append((name, offset))
        content = self.files.get(name)
        return content and content[offset : offset + 4]


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("roleml.hub.at_user.downloads.CHUNK_BYTES", 4)


@pytest.mark.parametrize(
    ("name", "later", "offsets"),
    [("in/a.jsonl", b"abcde", []), ("a.jsonl", b"abcdef", [5]), ("a.jsonl", b"x", [0]),
     ("a.json", b"uvwxyz", [0, 4])],
)  # fmt: skip
def test_only_a_record_that_has_grown_is_continued(
    name: str, later: bytes, offsets: list[int], tmp_path: Path
) -> None:
    hub = Hub({name: b"abcde"})
    copy = RunCopy(hub, 1, tmp_path)
    assert not copy.update(VIEW)
    hub.files[name], hub.read = later, []
    copy.update(VIEW)
    assert ((tmp_path / name).read_bytes(), [offset for _, offset in hub.read]) == (later, offsets)


def test_unwanted_and_deleted_files_are_left_out(tmp_path: Path) -> None:
    hub = Hub({RUN: b"{}", "model.npz": b"1", "gone.json": None})
    assert RunCopy(hub, 1, tmp_path, [".json"]).update(VIEW)
    assert [file.name for file in tmp_path.iterdir()] == [RUN]


def test_all_files_are_asked_for_before_the_first_one_arrives(tmp_path: Path) -> None:
    files = {f"{number}.json": b"{}" for number in range(13)}
    all_asked = threading.Barrier(len(files))

    class DistantHub(Hub):
        def ask(self, what: str, **args: Any) -> Any:
            if what == "read-file":
                all_asked.wait(DEADLINE_S)
            return super().ask(what, **args)

    RunCopy(DistantHub(files), 1, tmp_path).update(VIEW)
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == files


def test_a_file_outside_of_the_folder_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="a file outside of the run's folder"):
        RunCopy(Hub({"../other": b"1"}), 1, tmp_path / "run").update(VIEW)
    assert not any(tmp_path.iterdir())


def test_a_run_without_files_and_a_folder_with_others_are_refused(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="the hub has no files of run 1; its state is: running"):
        fetch(Hub({}), 1, tmp_path)
    (tmp_path / "mine").touch()
    with pytest.raises(CommandError, match="is not empty"):
        fetch(Hub({RUN: b"{}"}), 1, tmp_path)
