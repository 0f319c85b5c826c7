"""The devices of torch models, on machines that lack them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial

import pytest
import torch

from roleml.core.logs import logged_warnings
from roleml.library.models.torch import devices
from roleml.library.models.torch.devices import choose_device

Machine = Callable[[str | None, int], None]


@pytest.fixture(autouse=True)
def _new_run() -> Iterator[None]:
    logged_warnings.clear()
    yield
    logged_warnings.clear()


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Simulate a machine with this number of accelerators."""

    def simulate(kind: str | None, count: int) -> None:
        monkeypatch.setattr(torch.cuda, "is_available", lambda: kind == "cuda")
        monkeypatch.setattr(torch.accelerator, "is_available", lambda: kind is not None)
        monkeypatch.setattr(torch.accelerator, "current_accelerator", partial(torch.device, kind or "cpu"))
        for module in (torch.cuda, torch.accelerator):
            monkeypatch.setattr(module, "device_count", lambda: count)

    return simulate


CPU = "models with the device '{}' are trained on the CPU, as torch finds no {} device"


@pytest.mark.parametrize(
    ("kind", "count", "wanted", "chosen", "warning"),
    [
        (None, 0, "cuda", "cpu", CPU.format("cuda", "cuda")),
        (None, 0, "CUDA:1", "cpu", CPU.format("cuda:1", "cuda")),
        (None, 0, "mps", "cpu", CPU.format("mps", "mps")),
        (None, 0, "cuda,cpu", "cpu", CPU.format("cuda", "cuda")),
        (None, 0, "cpu,cuda", "cpu", None),
        ("mps", 1, "cuda", "cpu", CPU.format("cuda", "cuda")),
        ("mps", 1, "mps", "mps", None),
        ("mps", 1, "mps:0", "mps:0", None),
        ("cuda", 1, "mps", "cpu", CPU.format("mps", "mps")),
        ("cuda", 1, "cuda", "cuda", None),
        ("cuda", 1, "cuda:3", "cuda:0", "models with the device 'cuda:3' use cuda:0, as torch finds only 1"),
        ("cuda", 2, "cuda:3", "cuda:1", "models with the device 'cuda:3' use cuda:1, as torch finds only 2"),
        ("cuda", 2, "cuda:2", "cuda:0", "models with the device 'cuda:2' use cuda:0, as torch finds only 2"),
        ("cuda", 2, "cuda:1", "cuda:1", None),
        ("xpu", 2, "xpu:1", "xpu:1", None),
        (None, 0, "xla", "xla", None),
    ],
)
def test_a_model_without_its_device_uses_another_with_one_warning(
    machine: Machine,
    caplog: pytest.LogCaptureFixture,
    kind: str | None,
    count: int,
    wanted: str,
    chosen: str,
    warning: str | None,
) -> None:
    machine(kind, count)
    assert {choose_device(wanted) for _ in range(3)} == {torch.device(chosen)}
    assert [record.getMessage() for record in caplog.records] == ([warning] if warning else [])


def test_the_environment_variable_also_leads_to_a_warning(
    machine: Machine, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine(None, 0)
    monkeypatch.setenv("ROLEML_DEVICE", "cuda")
    assert choose_device(None) == torch.device("cpu")
    assert (
        logged_warnings.texts()
        == [CPU.format("cuda", "cuda")]
        == [each.getMessage() for each in caplog.records]
    )


@pytest.mark.parametrize(("kind", "chosen"), [(None, "cpu"), ("mps", "mps"), ("cuda", "cuda")])
def test_the_log_says_once_what_auto_is(
    machine: Machine, caplog: pytest.LogCaptureFixture, kind: str | None, chosen: str
) -> None:
    machine(kind, 1)
    devices._log_auto_device.cache_clear()
    caplog.set_level(logging.INFO, "roleml")
    assert {choose_device("auto") for _ in range(3)} == {torch.device(chosen)}
    assert [record.getMessage() for record in caplog.records] == [
        f"models with the device 'auto' use {chosen}"
    ]
    assert logged_warnings.texts() == []
