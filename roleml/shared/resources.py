"""Memory and CPU time: the amounts that this process may use, and those that it uses.

Linux has the figures in /proc and /sys, and other systems need psutil.
"""

from __future__ import annotations

import math
import os
import re
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from roleml.shared.process_tree import IS_LINUX, descendants, status_fields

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
    if not IS_LINUX:
        import psutil

        return float(psutil.virtual_memory().available)
    free = _read_numbers(Path("/proc/meminfo")).get("MemAvailable", math.inf) * 1024
    for controller in _CONTROLLERS:
        for folder in _cgroup_folders(controller.name):
            free = min(free, _bytes_left_in_cgroup(folder, controller))
    return free


def cpu_quota() -> float:
    """Return the CPU time that this process's container or job may use, in cores, or else infinity."""
    limits = [_read_kernel_file(folder / "cpu.max") for folder in _cgroup_folders("")]
    for folder in _cgroup_folders("cpu"):  # the first version of control groups has two files
        files = [folder / "cpu.cfs_quota_us", folder / "cpu.cfs_period_us"]
        limits.append(" ".join(map(_read_kernel_file, files)))
    matches = (re.match(r"(\d+)\s+([1-9]\d*)", limit) for limit in limits)
    return min((int(match[1]) / int(match[2]) for match in matches if match), default=math.inf)


def own_bytes() -> int:
    """Return the memory that this process does not share with other processes."""
    if not IS_LINUX:
        import psutil

        return int(psutil.Process().memory_info().rss)  # workers are not forked there, so they share little
    totals = _read_numbers(Path("/proc/self/smaps_rollup"))
    if "Private_Dirty" in totals:  # unlike `statm`, it leaves out what a forked process has inherited
        return totals["Private_Dirty"] * 1024
    try:
        _, resident, shared = Path("/proc/self/statm").read_text().split()[:3]
    except OSError:
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


class Usage(NamedTuple):
    cpu_s: float
    nbytes: int


def usage_with_descendants() -> Usage:
    """Return the CPU time and the memory of this process and its descendants together.

    The memory is at least the peak of this process, so that a short peak between two calls counts.
    """
    peak_bytes = _peak_bytes()
    others = [_usage_of(pid) for pid in descendants([os.getpid()], quickly=True)]
    if not others:
        return Usage(time.process_time(), peak_bytes)
    total_bytes = _usage_of(os.getpid()).nbytes + sum(each.nbytes for each in others)
    return Usage(time.process_time() + sum(each.cpu_s for each in others), max(peak_bytes, total_bytes))


def is_starved(thread: threading.Thread | None) -> bool:
    """Return True if a thread needs only a processor or the disk to continue. Only Linux tells this."""
    if thread is None or thread.native_id is None:  # it is about to start
        return True
    status = _read_kernel_file(Path(f"/proc/self/task/{thread.native_id}/status"))
    return "State:\tR" in status or "State:\tD" in status


def _peak_bytes() -> int:
    """Return the most memory that this process has had resident."""
    if sys.platform == "win32":
        import psutil

        return int(psutil.Process().memory_info().peak_wset)
    else:
        import resource

        unit = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


def _usage_of(pid: int) -> Usage:
    """Return the usage of one process, which is zero if it has ended.

    On Linux, processes divide their shared pages among themselves. A loader's workers share most of theirs.
    """
    if not IS_LINUX:
        import psutil

        with suppress(psutil.Error):
            process = psutil.Process(pid)
            times = process.cpu_times()
            return Usage(times.user + times.system, process.memory_info().rss)
    elif fields := status_fields(pid):
        cpu_s = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        share_kb = _read_numbers(Path(f"/proc/{pid}/smaps_rollup")).get("Pss", 0)
        return Usage(cpu_s, share_kb * 1024 or int(fields[21]) * os.sysconf("SC_PAGE_SIZE"))
    return Usage(0.0, 0)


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
        return file.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""


def volunteer_for_oom_kill() -> None:
    """Make Linux end this process and its children before all ordinary ones, when memory runs out."""
    with suppress(OSError):  # other systems lack the file
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")
