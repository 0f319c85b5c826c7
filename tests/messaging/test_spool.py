"""Large bodies, stored results and models wait in temporary files, or else in memory."""

from __future__ import annotations

import errno
import os
import signal
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.idempotency import TaskName
from roleml.library.models.disk_copies import copy_to_disk
from roleml.messaging.codec import Body, Codec
from roleml.messaging.rabbitmq.chunks import Chunks, split
from roleml.messaging.rabbitmq.large_bodies import Reference
from roleml.shared import spool

MODEL = {f"layer{number}": np.random.default_rng(number).random((500, 500), "f") for number in range(12)}
MODEL_BYTES = 12_000_000
is_in_memory = spool._is_in_memory


@pytest.fixture(autouse=True)
def _new_spool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv(spool.FOLDER, str(tmp_path))
    monkeypatch.delenv(spool.FROM_MB, raising=False)
    monkeypatch.setattr(spool, "_has_warned", False)
    monkeypatch.setattr(spool, "_is_in_memory", lambda _: False)
    monkeypatch.setattr(spool, "_sizes", {})
    monkeypatch.setattr("roleml.library.models.disk_copies.LARGE_BYTES", MODEL_BYTES)
    spool.spool_settings.cache_clear()
    yield
    spool.spool_settings.cache_clear()


def receive(value: Any) -> Body:
    """Return the body of a value as it arrives in chunks."""
    chunks = Chunks()
    size = 0
    for chunk, content in split(Codec().encode(value), "transfer"):
        chunks.add("sender", chunk.headers("sender"), content)
        size += len(content)
    return Body.from_frame(chunks.take_complete("sender", Reference("transfer", size).headers()).data.frame())


def with_peak(work: Callable[[], Any]) -> tuple[Any, float]:
    """Return the result of a function, and the memory that it has allocated, in copies of `MODEL`."""
    tracemalloc.start()
    try:
        return work(), tracemalloc.get_traced_memory()[1] / MODEL_BYTES
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("name", ["a", "ab", "abc", "abcd"])
def test_answers_are_received_and_decoded_without_memory_whatever_the_size_of_the_header(name: str) -> None:
    answers, copies = with_peak(lambda: [Codec().decode(receive({name: MODEL})) for _ in range(3)])
    assert copies < 0.5
    np.testing.assert_equal(answers, [{name: MODEL}] * 3)


def test_a_file_is_private_has_no_name_and_ends_with_its_last_large_array(tmp_path: Path) -> None:
    answer = Codec().decode(receive({"update": MODEL, "loss": np.ones(3)}))
    (file,) = spool._sizes
    status = os.fstat(file.fileno())
    if sys.platform != "win32":  # there, the file has a name until it is closed
        assert (status.st_nlink, status.st_mode & 0o077, list(tmp_path.iterdir())) == (0, 0, [])
    del answer["update"]
    assert file.closed
    assert not list(tmp_path.iterdir())
    assert answer["loss"].sum() == 3


def test_a_receiver_changes_neither_the_body_nor_the_values_of_other_receivers() -> None:
    body = receive(MODEL)
    first, second = Codec().decode(body), Codec().decode(body)
    first["layer3"][:] = 0
    np.testing.assert_equal([second, Codec().decode(body)], [MODEL, MODEL])
    passed_on = Codec().encode(first).snapshot()
    first["layer3"][:] = 1
    assert not Codec().decode(passed_on)["layer3"].any()


def test_arrays_after_an_odd_number_of_bytes_are_aligned() -> None:
    sent = {"mask": np.ones(100_001, bool), **MODEL}
    arrived = Codec().decode(receive(sent))
    assert all(array.flags.aligned for array in arrived.values())
    np.testing.assert_equal(arrived, sent)


def test_bodies_beyond_the_limit_use_memory_until_files_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(spool.LIMIT_MB, "30")
    bodies = [receive(MODEL) for _ in range(3)]
    assert [body.file is not None for body in bodies] == [True, True, False]
    np.testing.assert_equal(Codec().decode(bodies[2]), MODEL)
    del bodies[0]
    assert receive(MODEL).file is not None


@pytest.mark.posix
def test_a_write_that_fails_within_a_chunk_loses_nothing() -> None:
    import resource

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    assert signal.getsignal(signal.SIGXFSZ) is signal.SIG_IGN
    spool._has_warned = True  # the limit would also hold for the file that captures the log
    resource.setrlimit(resource.RLIMIT_FSIZE, (5_500_000, limits[1]))
    try:
        body = receive(MODEL)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert body.file is None
    assert not spool._sizes
    np.testing.assert_equal(Codec().decode(body), MODEL)


def refuse_file(*_: Any, **__: Any) -> None:
    raise OSError(errno.EROFS, "Read-only file system")


@pytest.mark.parametrize(
    ("target", "replacement"),
    [
        ("tempfile.TemporaryFile", refuse_file),
        ("shutil.disk_usage", lambda _: SimpleNamespace(free=5_000_000)),
        ("roleml.shared.spool._is_in_memory", lambda _: True),
    ],
)
def test_without_a_usable_disk_all_stays_in_memory_with_one_warning(
    target: str, replacement: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(target, replacement)
    values = [Codec().decode(receive(MODEL)), copy_to_disk(MODEL)]
    np.testing.assert_equal(values, [MODEL, MODEL])
    assert not np.shares_memory(values[1]["layer0"], MODEL["layer0"])
    assert not spool._sizes
    assert [spool.FOLDER in message for message in caplog.messages] == [True]


def test_the_warning_names_a_wrong_folder(tmp_path, monkeypatch, caplog) -> None:
    monkeypatch.setenv(spool.FOLDER, str(tmp_path / "missing"))
    assert spool.spool([b"content"]) is None
    assert f"no file can be created in {tmp_path / 'missing'}: No such file" in caplog.text


def test_the_warning_at_the_limit_does_not_blame_the_folder(monkeypatch, caplog) -> None:
    monkeypatch.setenv(spool.LIMIT_MB, "0.001")
    spool.spool_settings.cache_clear()
    assert spool.spool([bytes(2000)]) is None
    assert caplog.messages[0].endswith("reached ROLEML_SPOOL_LIMIT_MB); to save memory, raise that limit")


@pytest.mark.posix
def test_files_leave_most_descriptors_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sysconf", lambda _: 16)
    files = [spool.spool([b"content"]) for _ in range(3)]
    assert [file is not None for file in files] == [True, True, False]


def test_shared_memory_does_not_count_as_a_disk() -> None:
    assert is_in_memory("/dev/shm") == Path("/proc/self/mountinfo").exists()
    assert not is_in_memory("/usr")


@pytest.mark.parametrize("text", ["-1", "2 GB", "nan"])
def test_a_wrong_size_is_refused(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(spool.LIMIT_MB, text)
    with pytest.raises(ValueError, match=spool.LIMIT_MB):
        spool.spool_settings()


def test_a_copy_on_disk_is_like_a_deep_copy() -> None:
    own = np.ones(100_001, np.int8)
    params = {"own": own, "tied": own, "transposed": MODEL["layer0"].T, "extra": [{1}], "layers": MODEL}
    copied, copies = with_peak(lambda: copy_to_disk(params))
    assert copies < 0.5
    np.testing.assert_equal(copied, params)
    own[:] = 0
    assert copied["own"].all()
    assert copied["tied"] is copied["own"]
    assert copied["transposed"].flags.f_contiguous
    assert copied["extra"][0] is not params["extra"][0]


def test_a_large_result_is_stored_without_memory_and_survives_a_restart(tmp_path: Path) -> None:
    roles: Any = {"trainer": SimpleNamespace(configured_rounds=None, quiescent=nullcontext)}
    elements: Any = SimpleNamespace(states=lambda _: {})
    task = TaskName(("server", "coordinator"), "trainer", "train", "round 1")
    first = Checkpoints(tmp_path, "site", roles, elements)
    _, copies = with_peak(lambda: first.serve("trainer", lambda: MODEL, save=True, task=task))
    assert copies < 0.5
    for checkpoints in (first, Checkpoints(tmp_path, "site", roles, elements, resume=True)):
        np.testing.assert_equal(checkpoints.serve("trainer", dict, save=True, task=task), MODEL)


@pytest.mark.extra
def test_tensors_stay_in_their_file_and_can_be_trained() -> None:
    import torch

    sent = {name: torch.from_numpy(array) for name, array in MODEL.items()}
    sent["half"] = sent["layer0"].bfloat16()
    sent["mask"] = torch.ones(100_001, dtype=torch.bool)
    sent["unaligned"] = sent["layer1"].clone()
    results, copies = with_peak(lambda: [Codec().decode(receive(sent)), copy_to_disk(sent)])
    assert copies < 0.5
    assert len(spool._sizes) == 2
    for tensors in results:
        torch.testing.assert_close(tensors, sent, rtol=0, atol=0)
        assert tensors["unaligned"].data_ptr() % 4 == 0
        weight = torch.nn.Parameter(tensors["layer0"])
        weight.sum().backward()
        weight.data -= weight.grad
        assert torch.equal(weight, sent["layer0"] - 1)


@pytest.mark.extra
def test_a_model_is_saved_without_a_copy_in_the_bytes_of_safetensors(tmp_path: Path) -> None:
    import torch
    from safetensors.torch import save

    from roleml.library.models.saving import write_safetensors

    params = {name: torch.from_numpy(array) for name, array in MODEL.items()}
    first = params["layer0"]
    params |= {"tied": first, "größe": first.T.bfloat16(), "steps": torch.tensor(3), "mask": first[0, :3] > 0}
    params |= {"empty": torch.empty(0, 2), "column": first.to(torch.int32)[:1, 0]}
    with (tmp_path / "model").open("wb") as file:
        _, copies = with_peak(lambda: write_safetensors(SimpleNamespace(get_params=lambda: params), file))
    assert copies < 0.5
    separate = {name: tensor.contiguous().clone() for name, tensor in params.items()}
    assert (tmp_path / "model").read_bytes() == save(separate, metadata={"format": "pt"})


def test_bytes_on_disk_are_sent_without_a_copy_and_arrive_as_bytes() -> None:
    content = np.random.default_rng(0).bytes(MODEL_BYTES)
    body, copies = with_peak(lambda: Codec().encode(spool.moved_to_disk(content)))
    assert (len(spool._sizes), round(copies)) == (1, 0)
    arrived = Codec().decode(body)
    assert (type(arrived), arrived) == (bytes, content)
