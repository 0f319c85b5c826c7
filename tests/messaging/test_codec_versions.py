"""Patches, and the versions that are rebuilt from them."""

from __future__ import annotations

import sys
import tracemalloc
import zlib

import numpy as np
import pytest

from roleml.messaging.codec import Codec, patches, versions
from roleml.messaging.codec.patches import BLOCK_WORDS, apply_patch, blocks_of, find_patches, words_of
from roleml.messaging.codec.versions import MOST_PATCH_SHARE, MOST_REPEATS, MOST_VERSIONS, History, rebuild
from roleml.messaging.exceptions import DecodeError
from roleml.shared.accounting.payloads import payload_bytes

codec = Codec()


def noise(length, dtype="u2"):
    return np.frombuffer(np.random.default_rng(0).bytes(length * np.dtype(dtype).itemsize), dtype).copy()


def history_of(value):
    history = History()
    history.add(codec.encode(value), needed_after=0)
    return history


def rebuilt(history, held=None, version=0, base=None):
    """Return the latest version for a receiver that holds a body of an earlier `version`."""
    entries, _ = history.entries(base or version)
    buffers = dict(enumerate(held.buffers)) if held else {}
    return rebuild(history.header, codec.decode(codec.encode(entries)), history.crc, buffers, version)


@pytest.mark.parametrize("dtype", ["u1", "u2"])
@pytest.mark.parametrize("gap", [4, 253, 254, 255, 509, 510, 511, BLOCK_WORDS - 1, BLOCK_WORDS])
def test_patches_are_exact_for_each_gap_and_each_step(dtype, gap):
    old = noise(2 * BLOCK_WORDS + 1, dtype)
    new = old.copy()
    changed = new[gap :: gap + 1]
    changed += np.arange(1, len(changed) + 1).astype(dtype)
    new[[0, -1]] -= 1
    for patch in find_patches(old, new, version=1):
        apply_patch(patch, blocks_of(old)[patch.block])
    assert old.tobytes() == new.tobytes()


def test_a_hundredth_of_the_words_costs_less_than_a_hundredth_of_the_bytes():
    weights, random = noise(3_000_000), np.random.default_rng(1)
    history = history_of(weights)
    steps = random.geometric(0.6, 30_000) * random.choice([-1, 1], 30_000)
    weights[random.choice(len(weights), 30_000, replace=False)] += steps.astype("u2")
    history.add(codec.encode(weights), needed_after=1)
    assert codec.encode(history.entries(1)[0]).nbytes < 0.008 * weights.nbytes


def test_only_a_buffer_that_has_changed_much_is_sent_whole():
    frozen, trained = noise(100_000), noise(BLOCK_WORDS, "f4")
    history = history_of([frozen, trained])
    trained.view("u4")[:] += 1
    history.add(codec.encode([frozen, trained]), needed_after=1)
    unchanged, whole = history.entries(1)[0]
    assert unchanged == []
    assert whole.tobytes() == trained.tobytes()


def test_tied_weights_are_sent_once_and_may_be_untied():
    weights = noise(1000)
    history = history_of([weights] * (MOST_REPEATS + 2))
    assert payload_bytes(history.entries(0)[0]) == 2 * weights.nbytes
    held = rebuilt(history)
    value = [weights, weights + 1, weights]
    history.add(codec.encode(value), needed_after=1)
    assert rebuilt(history, held, 1).to_frame() == codec.encode(value).to_frame()


def test_a_receiver_that_is_ahead_of_its_known_base_skips_the_earlier_patches():
    weights = noise(10_000)
    history = history_of(weights)
    for _ in range(2):
        held = rebuilt(history)
        weights[::100] += 1
        history.add(codec.encode(weights), needed_after=1)
    assert rebuilt(history, held, version=2, base=1).to_frame() == codec.encode(weights).to_frame()


@pytest.mark.parametrize("stride", [7, 100_000])
def test_the_patches_for_a_straggler_are_bounded(stride, monkeypatch):
    monkeypatch.setattr(versions, "MOST_VERSIONS", 64)
    weights = noise(100_000)
    history = history_of(weights)
    for _ in range(128):
        weights[::stride] += noise(len(weights[::stride])) % 64 + 1
        history.add(codec.encode(weights), needed_after=1)
    kept = [entry for base in range(1, history.version) if type(entry := history.entries(base)[0][0]) is list]
    assert 1 < len(kept) <= 64
    assert payload_bytes(kept[0]) <= MOST_PATCH_SHARE * weights.nbytes


def test_the_patches_for_a_lost_member_add_no_work_to_a_new_version():
    weights = noise(500_000)
    history = history_of(weights)

    def lines_of_next_version():
        lines = 0

        def count_lines(frame, event, argument):
            nonlocal lines
            lines += frame.f_code.co_filename == versions.__file__
            return count_lines

        weights[history.version] += 1
        body, earlier_trace = codec.encode(weights), sys.gettrace()
        sys.settrace(count_lines)
        try:
            history.add(body, needed_after=1)
            history.entries(history.version - 1)
        finally:
            sys.settrace(earlier_trace)
        return lines

    lines = [lines_of_next_version() for _ in range(50)]
    assert len(history.entries(1)[0][0]) == 50
    assert 0 < lines[-1] <= lines[1]


def test_a_member_whose_download_has_taken_hundreds_of_versions_catches_up_with_patches():
    weights = noise(500_000)
    history = history_of(weights)
    held = rebuilt(history)
    for version in range(300):
        weights[version::10_000] += 1
        history.add(codec.encode(weights), needed_after=1)
    assert payload_bytes(history.entries(1)[0]) < weights.nbytes / 10
    assert rebuilt(history, held, 1).to_frame() == codec.encode(weights).to_frame()


@pytest.mark.parametrize("stride", [1, 100])
def test_a_new_version_needs_no_second_copy_unless_an_upload_reads_the_first(stride):
    weights = noise(16 * BLOCK_WORDS)
    history = history_of(weights)
    weights[::stride] += 1
    tracemalloc.start()
    try:
        history.add(codec.encode(weights), needed_after=1)
        assert tracemalloc.get_traced_memory()[1] < weights.nbytes / 4
    finally:
        tracemalloc.stop()
    (uploaded,), (buffer,) = history.entries(0)
    buffer.readers.append(None)
    before = weights.tobytes()
    weights[::stride] += 1
    history.add(codec.encode(weights), needed_after=1)
    assert uploaded.tobytes() == before
    assert codec.decode(rebuilt(history)).tobytes() == weights.tobytes()


def test_an_interruption_leaves_no_mixture_of_two_versions(monkeypatch):
    value = [noise(1000), noise(1000)]
    history = history_of(value)
    held, applied = rebuilt(history), []

    def apply_once(patch, block):
        if applied:
            raise KeyboardInterrupt
        applied.append(patches.apply_patch(patch, block))

    for array in value:
        array[5] += 1
    with monkeypatch.context() as patched:
        patched.setattr(versions, "apply_patch", apply_once)
        with pytest.raises(KeyboardInterrupt):
            history.add(codec.encode(value), needed_after=1)
    assert rebuilt(history, held, 1).to_frame() == codec.encode(value).to_frame()


def patch(gaps=b"\0", steps=b"\2", large_steps=b"", block=0):
    return [2, block, zlib.compress(gaps), zlib.compress(steps), large_steps]


DAMAGED = {
    "another result": ([[patch()]], "another checksum"),
    "a gap beyond the block": ([[patch(b"\xff" * 4 + b"\0")]], "beyond its block"),
    "too many gaps": ([[patch(bytes(10_000_000))]], "at most 1000 bytes"),
    "many gaps in few bytes": ([[patch(bytes(999), bytes(999))]], r"at most \d{2,3} bytes"),
    "too many steps": ([[patch(steps=bytes(10_000_000))]], "at most 1 bytes"),
    "too few steps": ([[patch(steps=b"")]], "one step for each"),
    "a missing large step": ([[patch(steps=b"\xff", large_steps=b"\1")]], "one step for each"),
    "no stream": ([[[2, 0, b"junk", b"", b""]]], "cannot be decompressed"),
    "a cut stream": ([[[2, 0, zlib.compress(b"\0")[:-1], b"", b""]]], "one complete stream"),
    "a huge block": ([[patch(block=2**60)]], "does not have"),
    "a negative block": ([[patch(block=-1)]], "does not have"),
    "wrong fields": ([[[2, 0]]], "two integers"),
    "endless patches": ([[patch()] * (MOST_VERSIONS + 1)], "more than 1024 patches"),
    "a buffer that is not held": ([[], []], "entry 1"),
    "a size": ([2**60], "entry 0"),
    "a repeat of a repeat": ([[], 0, 1], "entry 2"),
    "endless repeats": ([[], *[0] * 100_000], "repeated more than 3 times"),
    "an array of numbers": ([np.zeros(3)], "entry 0"),
}


@pytest.mark.parametrize("name", DAMAGED)
def test_a_damaged_change_is_rejected_without_much_memory(name):
    entries, text = DAMAGED[name]
    held = words_of(noise(1000).view("u1").data)
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError, match=text):
            rebuild(b"", entries, 0, {0: held.view("u1").data}, 1)
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
    assert held.tobytes() == noise(1000).tobytes()
