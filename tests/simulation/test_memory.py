"""How many workers fit into the memory of a machine or container."""

from __future__ import annotations

import math
import os
from pathlib import Path

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.shared import resources
from roleml.simulation import memory
from roleml.simulation.actors.task_limit import cores


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder that stands for those of the system."""
    monkeypatch.setattr(resources, "IS_LINUX", True)
    monkeypatch.setattr(resources, "Path", lambda name: tmp_path / Path(name).name)
    monkeypatch.setattr(resources, "_GROUP", tmp_path)
    return tmp_path


@pytest.mark.parametrize(("limit", "free"), [(None, 2048), ("max", 2048), ("1500", 1000), ("9000", 2048)])
def test_a_container_has_at_most_the_rest_of_its_limit(files: Path, limit: str | None, free: int) -> None:
    (files / "meminfo").write_text("MemTotal:  9 kB\nMemAvailable:  2 kB\n")
    if limit is not None:
        (files / "memory.max").write_text(f"{limit}\n")
        (files / "memory.current").write_text("500\n")
    assert memory.available_bytes() == free


def test_shared_pages_are_not_the_memory_of_a_worker(files: Path) -> None:
    (files / "statm").write_text("100 30 10 1 0 5 0\n")
    assert memory.own_bytes() == 20 * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.usefixtures("files")
def test_without_the_files_of_the_kernel_there_is_no_limit() -> None:
    assert (memory.available_bytes(), memory.own_bytes()) == (math.inf, 0)


def test_the_running_worker_needs_no_further_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "available_bytes", lambda: 600_000_000)
    memory.refuse_workers(4, 200_000_000)
    with pytest.raises(ConfigError, match=r"5 workers: .* 200 MB, and 600 MB are free; use at most 4"):
        memory.refuse_workers(5, 200_000_000)


def write(folder: Path, **files: object) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / f"memory.{name}").write_text(f"{text}\n")


def test_the_cache_of_files_is_free_but_shared_memory_is_not(files: Path) -> None:
    stat = "anon 500\nfile 3400\nshmem 400\nactive_file 100\ninactive_file 2900"
    write(files, max=4000, current=3900, stat=stat)
    assert memory.available_bytes() == 4000 - 500 - 400


def test_a_container_with_the_first_version_of_control_groups_has_its_limit(files: Path) -> None:
    (files / "cgroup").write_text("5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n")
    stat = "inactive_file 1\ntotal_rss 500\ntotal_active_file 100\ntotal_inactive_file 3300"
    write(files / "memory", limit_in_bytes=4000, usage_in_bytes=3900, stat=stat)
    assert memory.available_bytes() == 3500


def test_a_job_has_the_smallest_rest_of_the_groups_around_it(files: Path) -> None:
    (files / "cgroup").write_text("0::/jobs/job7/step\n")
    write(files / "jobs/job7/step", max="max", current=100)
    write(files / "jobs/job7", max=1000, current=300)
    write(files / "jobs/job8", max=10, current=10)
    write(files / "jobs", max=9000, current=400)
    assert memory.available_bytes() == 700


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({}, 8),
        ({"cpu.max": "max 100000"}, 8),
        ({"cpu.max": "250000 100000"}, 3),
        ({"cpu.max": "10000 100000"}, 1),
        ({"cpu.max": "1600000 100000"}, 8),
        ({"jobs/job7/cpu.max": "400000 100000", "jobs/cpu.max": "100000 50000"}, 2),
        ({"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 8),
    ],
)
def test_a_container_has_at_most_the_cores_of_its_quota(
    files: Path, monkeypatch: pytest.MonkeyPatch, limits: dict[str, str], expected: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    for name, text in {"cgroup": "5:cpu,cpuacct:/docker/a\n0::/jobs/job7", **limits}.items():
        (files / name).parent.mkdir(parents=True, exist_ok=True)
        (files / name).write_text(f"{text}\n")
    assert cores() == expected


def test_a_kernel_that_does_not_estimate_its_free_memory_sets_no_limit(files: Path) -> None:
    (files / "meminfo").write_text("MemTotal:  9 kB\n")
    assert memory.available_bytes() == math.inf
