"""RoleML's fork server with the large packages, for any Python program that a stand-in asks for.

It ends after its input closes. Its first argument is the folder from which it also imports RoleML, or is
empty. The second is the descriptor of its socket.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import importlib.util
import os
import runpy
import socket
import sys
import types
import warnings


def load_fork_server() -> types.ModuleType:
    """Load the module by its path, since a program may need another version of the package `roleml`."""
    file = os.path.join(os.path.dirname(__file__), "../../roleml/shared/fork_server/server.py")
    spec = importlib.util.spec_from_file_location("fork_server", os.path.realpath(file))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


fork_server = load_fork_server()

#: None of them may import a plugin of pytest, as transformers does: a forked pytest would warn, and fail.
PACKAGES = [
    "numpy",
    "cryptography.hazmat.backends.openssl.backend",
    "cryptography.hazmat.primitives.asymmetric.ed25519",
    "dp_accounting",
    "encodings.idna",
    "matplotlib.backends.backend_agg",
    "matplotlib.figure",
    "msgpack",
    "pika",
    "sklearn.datasets",
    "sklearn.linear_model",
    "sklearn.neural_network",
    "threadpoolctl",
    "torch",
    "torchvision",
    "yaml",
]
#: These modules import the parts of RoleML that most programs need. The last release must have them too.
ROLEML_MODULES = [
    "roleml.cli.main",
    "roleml.cli.progress.display",
    "roleml.cli.simulate_front_end",
    "roleml.essentials",
    "roleml.experiments.checks.files",
    "roleml.experiments.checks.runs",
    "roleml.experiments.short_form.expansion",
    "roleml.federated.training",
    "roleml.hub.at_hub.program",
    "roleml.hub.at_site.program",
    "roleml.hub.execution.process",
    "roleml.library.federated.aggregator",
    "roleml.library.federated.coordinator",
    "roleml.library.federated.server_roles",
    "roleml.library.models.sklearn",
    "roleml.library.trainers.epoch",
    "roleml.messaging.rabbitmq.transport",
    "roleml.simulation.command_line",
    "roleml.simulation.groups.trainer",
]
#: With Python's own thresholds, the search for garbage visits the objects of torch again and again.
GC_THRESHOLDS = (50_000, 20, 100)
HUGE_PAGE_BYTES = 2 * 2**20
MADV_COLLAPSE = 25


def import_packages(roleml_folder: str) -> None:
    import_installed(PACKAGES)
    if roleml_folder:
        import_roleml(roleml_folder)
    fork_server.freeze_objects()
    gc.set_threshold(*GC_THRESHOLDS)
    move_into_huge_pages()


def import_installed(names: list[str]) -> None:
    fork_server.import_modules(name for name in names if importlib.util.find_spec(name.partition(".")[0]))
    fork_server.import_optimizers()


def import_roleml(folder: str) -> None:
    sys.path.insert(0, folder)
    for name in ROLEML_MODULES:
        importlib.import_module(name)
    sys.path.remove(folder)
    importlib.import_module("roleml.shared.build").build_id()  # it reads all modules, and keeps the result
    importlib.import_module("roleml.hub.site_rules.censor").Censor().text("")  # it learns their phrases
    with importlib.import_module("roleml.shared.applications").importing_from([]):
        pass  # it fills its caches, which the forks inherit


def move_into_huge_pages() -> None:
    """Make memory access and forks cheaper. Before Linux 6.1, this has no effect.

    A fork copies an entry for each page, and the child's end removes it. A huge page replaces 512 others.
    """
    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
    with open("/proc/self/maps", "rb") as file:
        mappings = [line.split() for line in file]
    for addresses, permissions, _, _, _, *name in mappings:
        if permissions == b"rw-p" and name in ([], [b"[heap]"]):
            start, end = (int(each, 16) for each in addresses.split(b"-"))
            start += -start % HUGE_PAGE_BYTES
            for page in range(start, end - HUGE_PAGE_BYTES + 1, HUGE_PAGE_BYTES):
                madvise(page, HUGE_PAGE_BYTES, MADV_COLLAPSE)  # it refuses a page that was never used


def fork_programs(door: str) -> list[str]:
    """Return a stand-in's command in a new process, which has obeyed Python's own variables."""
    command = fork_server.fork_programs(socket.socket(fileno=int(door)), sys.stdin.fileno())
    sys.path[:0] = [os.path.abspath(each) for each in os.getenv("PYTHONPATH", "").split(os.pathsep) if each]
    for stream in (sys.stdin, sys.stdout):
        errors = "replace" if "PYTHONIOENCODING" in os.environ else "surrogateescape"
        stream.reconfigure(encoding="utf-8", errors=errors)
    sys.stderr.reconfigure(encoding="utf-8", errors="backslashreplace")
    if os.environ.get("PYTHONWARNINGS"):
        warnings.simplefilter("error")
    return command


def use_all_cores() -> None:
    """Undo the limit of one thread, with which the server has imported the packages."""
    cores = len(os.sched_getaffinity(0))
    sys.modules["threadpoolctl"].threadpool_limits(cores)
    if torch := sys.modules.get("torch"):
        torch.set_num_threads(cores)


def run(first: str, *rest: str) -> None:
    if first == "-m":
        sys.argv, sys.path = [*rest], [os.getcwd(), *sys.path]
        warnings.filterwarnings("ignore", ".* found in sys.modules", RuntimeWarning, "runpy")
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.argv, sys.path = [first, *rest[1:]], ["", *sys.path]
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(rest[0], vars(main))
    else:
        sys.argv, sys.path = [first, *rest], [os.path.dirname(os.path.realpath(first)), *sys.path]
        runpy.run_path(os.path.abspath(first), run_name="__main__")


def main() -> None:
    del sys.path[0]
    quick_exit = fork_server.QuickExit()
    roleml_folder, door = sys.argv[1:]
    import_packages(roleml_folder)
    sys.executable, *arguments = fork_programs(door)
    if spawn := sys.modules.get("multiprocessing.spawn"):
        spawn.set_executable(sys.executable)
    if "OMP_NUM_THREADS" not in os.environ:
        use_all_cores()
    with quick_exit:
        run(*arguments)


if __name__ == "__main__":
    main()
