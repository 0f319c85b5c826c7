"""The memory that a simulation needs, and the limits of its machine or container. It needs Linux."""

from __future__ import annotations

import logging
import math
import os
import re
import sys
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from roleml.core.builders.errors import ConfigError, Problem
from roleml.library.models.footprint import Footprint
from roleml.shared.units import size

logger = logging.getLogger("roleml.simulation")

#: More than a worker needs for its imports. With less memory for each, one is measured first.
PLENTY_BYTES = 1 << 30

_GROUP = Path("/sys/fs/cgroup")  # the root of the control groups, or the group of a container


class _Controller(NamedTuple):
    """The memory controller of one version of control groups."""

    #: its name in /proc/self/cgroup, and its folder
    name: str
    limit_file: str
    usage_file: str
    #: the rows of `memory.stat` with the cache of files, which the kernel frees on demand
    cache_rows: tuple[str, str]


_CONTROLLERS = (
    _Controller("", "memory.max", "memory.current", ("active_file", "inactive_file")),
    _Controller(
        "memory",
        "memory.limit_in_bytes",
        "memory.usage_in_bytes",
        ("total_active_file", "total_inactive_file"),
    ),
)


def available_bytes() -> float:
    """Return the memory that this process can get, within the limits of its machine, container or job."""
    free = _read_numbers(Path("/proc/meminfo")).get("MemAvailable", math.inf) * 1024
    for controller in _CONTROLLERS:
        for folder in _cgroup_folders(controller.name):
            free = min(free, _bytes_left_in_cgroup(folder, controller))
    return free


def cpu_quota() -> float:
    """Return the processor time that this process's container or job may use, in cores, or else infinity."""
    limits = [_read_kernel_file(folder / "cpu.max") for folder in _cgroup_folders("")]
    for folder in _cgroup_folders("cpu"):  # the first version of control groups has two files
        files = [folder / "cpu.cfs_quota_us", folder / "cpu.cfs_period_us"]
        limits.append(" ".join(map(_read_kernel_file, files)))
    matches = (re.match(r"(\d+)\s+([1-9]\d*)", limit) for limit in limits)
    return min((int(match[1]) / int(match[2]) for match in matches if match), default=math.inf)


def is_plenty_for(workers: int) -> bool:
    """Return True if the available memory surely suffices for the imports of this number of workers."""
    return available_bytes() >= workers * PLENTY_BYTES


def count_fitting_clients(client_bytes: int, free_bytes: float) -> int:
    """Return the number of clients that may train at a time, which is at least 1.

    Each gets twice its `client_bytes`, since the size of its activations is unknown.
    """
    return int(min(max(free_bytes / (2 * client_bytes), 1), sys.maxsize))


def plan_clients_at_once(footprint: Footprint, workers: int, idle_bytes: float) -> int:
    """Return the number of clients that each worker may train at a time. Warn if not even one fits.

    Args:
        idle_bytes: the memory that the models of idle clients may take.
    """
    free_bytes = available_bytes()
    least_bytes = footprint.server_bytes + workers * footprint.client_bytes
    if least_bytes > free_bytes:
        remedies = ["train only a part of the model, such as adapters"]
        if workers > 1:
            remedies.append("use fewer workers")
        if footprint.optimizer_bytes:
            remedies.append(f"use SGD without momentum ({size(workers * footprint.optimizer_bytes)} less)")
        logger.warning(
            "this run will probably run out of memory: with %s of weights, it needs at least %s, and %s are "
            "free; %s, or give the machine or container more memory",
            size(footprint.params_bytes),
            size(least_bytes),
            size(free_bytes),
            ", ".join(remedies),
        )
    spare_bytes = free_bytes - footprint.server_bytes - idle_bytes
    return count_fitting_clients(footprint.client_bytes, spare_bytes / workers)


def _cgroup_folders(controller: str) -> set[Path]:
    """Return the folders of this process's cgroup and of its ancestors. A container sees only the root."""
    root = _GROUP / controller
    folders = {root}
    for line in _read_kernel_file(Path("/proc/self/cgroup")).splitlines():
        _, names, path = line.split(":", 2)
        if controller in names.split(","):
            own = PurePosixPath(path.lstrip("/"))
            folders.update(root / each for each in (own, *own.parents))
    return folders


def _bytes_left_in_cgroup(folder: Path, controller: _Controller) -> float:
    """Return the unused part of a cgroup's memory limit, or infinity if it has no limit."""
    limit, usage = (
        _read_kernel_file(folder / name).strip() for name in (controller.limit_file, controller.usage_file)
    )
    if not (limit.isdecimal() and usage.isdecimal()):
        return math.inf
    rows = _read_numbers(folder / "memory.stat")
    used = int(usage) - sum(rows.get(name, 0) for name in controller.cache_rows)
    return max(0, int(limit) - max(0, used))


def _read_numbers(file: Path) -> dict[str, int]:
    """Parse a kernel file with lines like "MemAvailable: 1024 kB" into numbers by their names."""
    return {
        name: int(value)
        for name, value in re.findall(r"^(\w+):? +(\d+)", _read_kernel_file(file), re.MULTILINE)
    }


def _read_kernel_file(file: Path) -> str:
    """Return the text of a file of the kernel, or '' if this system does not have it."""
    try:
        return file.read_text()
    except OSError:
        return ""


def own_bytes() -> int:
    """Return the memory that this process does not share with other processes."""
    totals = _read_numbers(Path("/proc/self/smaps_rollup"))
    if "Private_Dirty" in totals:  # unlike `statm`, it leaves out what a forked process has inherited
        return totals["Private_Dirty"] * 1024
    try:
        _, resident, shared = Path("/proc/self/statm").read_text().split()[:3]
    except OSError:
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


def refuse_workers(workers: int, needed_bytes: int) -> None:
    """Raise ConfigError if `workers` processes of `needed_bytes` each do not fit. One runs already."""
    available = available_bytes()
    if (workers - 1) * needed_bytes <= available:
        return
    most = 1 + int(available // needed_bytes)
    text = (
        f"there is not enough memory for {workers} workers: without models and data, each needs "
        f"{needed_bytes / 1e6:.0f} MB, and {available / 1e6:.0f} MB are free; use at most {most}"
    )
    raise ConfigError(Problem(("experiment", "workers"), text, ConfigError))
