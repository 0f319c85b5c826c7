"""A checkpoint stores equal arrays once, and gives each of them back as an independent object."""

from __future__ import annotations

import itertools
import zlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.core.actor import checkpoint_file
from roleml.core.actor.checkpoint_file import CHECKSUM_BYTES, read_frame, write_frame
from roleml.core.actor.checkpoints import CheckpointError, read_saved_roles
from roleml.core.role.base import Role
from roleml.messaging.codec import Body, Codec
from tests.core.actor.test_checkpoints import checkpoints_of, content, serve

#: numbers of values for arrays that are read into memory, and for arrays that are mapped from the spool
SIZES = [10_000, 600_000]


class Keeper(Role):
    def __init__(self, state: Any = None) -> None:
        super().__init__()
        self.state = state

    def state_dict(self) -> Any:
        return self.state

    def load_state_dict(self, state_dict: Any) -> None:
        self.state = state_dict


def restored(folder: Path) -> Any:
    role = Keeper()
    assert checkpoints_of(folder, role).restore("role")
    return role.state


def with_checksum(frame: bytes) -> bytes:
    return frame + zlib.crc32(frame).to_bytes(CHECKSUM_BYTES, "big")


@pytest.mark.parametrize("size", SIZES)
def test_equal_arrays_are_stored_once_and_restored_independently(tmp_path: Path, size: int) -> None:
    weights = np.random.default_rng(0).normal(size=size)
    other = np.append(weights[:-1], 7)
    role = Keeper([weights, other, weights.copy(), weights])
    serve(checkpoints_of(tmp_path, role), "1", lambda: {"update": weights.copy()})
    assert (tmp_path / "A.checkpoint").stat().st_size < 2.5 * weights.nbytes

    arrays = restored(tmp_path)
    np.testing.assert_equal(arrays, role.state)
    assert not any(itertools.starmap(np.shares_memory, itertools.combinations(arrays, 2)))
    arrays[0][:] = 0  # two maps of the same pages would have different addresses
    np.testing.assert_equal(arrays[1:], role.state[1:])
    answer = serve(checkpoints_of(tmp_path, Keeper()), "1", lambda: pytest.fail("it ran again"))
    np.testing.assert_equal(answer["update"], weights)


def test_different_arrays_with_the_same_checksum_are_both_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint_file, "crc32", lambda *_: 0)
    state = [np.zeros(300_000), np.append(np.zeros(299_999), 1)]
    checkpoints_of(tmp_path, Keeper(state)).save()
    np.testing.assert_equal(restored(tmp_path), state)


BLOBS = st.builds(bytes.__mul__, st.sampled_from([b"a", b"b", b"RMLb"]), st.sampled_from([0, 9, 4097, 5000]))
ARRAYS = BLOBS.map(lambda blob: np.frombuffer(blob, np.uint8))
FRAMES = st.lists(BLOBS | ARRAYS, max_size=4).map(lambda values: Codec().encode(values).to_frame())


@given(values=st.lists(BLOBS | ARRAYS | FRAMES | FRAMES.map(lambda frame: frame[:-1]), max_size=8))
def test_a_file_gives_back_each_byte_of_a_frame(
    tmp_path_factory: pytest.TempPathFactory, values: Any
) -> None:
    file = tmp_path_factory.getbasetemp() / "frame.checkpoint"
    body = Codec().encode(values)
    write_frame(file, body)
    frame, is_checked = read_frame(file)
    assert is_checked
    assert bytes(frame) == body.to_frame()


def test_a_reader_of_format_2_finds_the_newer_format(tmp_path: Path) -> None:
    checkpoints_of(tmp_path, Keeper([np.ones(10_000)] * 2)).save()
    whole = (tmp_path / "A.checkpoint").read_bytes()
    assert whole == with_checksum(whole[:-CHECKSUM_BYTES])
    assert Codec().decode(Body.from_frame(whole[:-CHECKSUM_BYTES]))["format"] == 3


@pytest.mark.parametrize("lost_bytes", [1, CHECKSUM_BYTES, 50_000])
def test_a_file_without_its_end_is_rejected(tmp_path: Path, lost_bytes: int) -> None:
    checkpoints_of(tmp_path, Keeper([np.ones(10_000)] * 2)).save()
    file = tmp_path / "A.checkpoint"
    file.write_bytes(file.read_bytes()[:-lost_bytes])
    with pytest.raises(CheckpointError, match="is damaged"):
        read_saved_roles(tmp_path, "A")


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("starts", [0, 1])
@pytest.mark.parametrize("number", [1, 2])
def test_earlier_formats_continue_and_the_next_checkpoint_has_the_new_one(
    tmp_path: Path, number: int, starts: int, size: int
) -> None:
    state = {"arrays": [np.arange(size)] * 2, "keys": {1: "\udc80"}}
    serve(checkpoints_of(tmp_path, Keeper(state)), "1", lambda: 5)
    file = tmp_path / "A.checkpoint"
    frame = Codec().encode({**content(tmp_path), "format": number, "starts": starts}).to_frame()
    file.write_bytes(frame if number == 1 else with_checksum(frame))

    checkpoints = checkpoints_of(tmp_path, Keeper())
    assert checkpoints.survived == ([] if starts else [("P", "1")])
    checkpoints.restore("role")
    assert serve(checkpoints, "1", lambda: pytest.fail("it ran again")) == 5
    checkpoints.save()
    assert content(tmp_path)["format"] == 3
    assert file.stat().st_size < 0.7 * len(frame)
    np.testing.assert_equal(restored(tmp_path), state)


def test_a_resume_leaves_the_file_alone_and_counts_until_the_next_checkpoint(tmp_path: Path) -> None:
    serve(checkpoints_of(tmp_path, Keeper()), "1", lambda: None)
    file = tmp_path / "A.checkpoint"
    before = file.stat().st_ino, file.read_bytes()
    resumed = checkpoints_of(tmp_path, Keeper())
    resumed.start()
    assert (file.stat().st_ino, file.read_bytes()) == before
    assert checkpoints_of(tmp_path, Keeper()).survived == []

    serve(resumed, "2", lambda: None)
    assert checkpoints_of(tmp_path, Keeper()).survived == [("P", "2")]
    assert list(tmp_path.iterdir()) == [file]
