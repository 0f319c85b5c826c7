"""Settings for all tests: hypothesis profiles, plots without a display, signals, and the broker fixtures."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

#: Packages that the extra `unit` does not install. A test that needs one has the mark `extra`, or its file
#: imports one at the top. Where these tests are left out, no other test can import the packages.
EXTRA = "torch torchvision safetensors transformers peft PIL mlxtend mlflow tensorboardX nbclient".split()
EXTRA += ["datasets", "dp_accounting", "openpyxl", "opacus", "optuna", "pandas", "wandb", "xgboost"]
EXTRA += [
    "flax",
    "jax",
    "keras",
    "lightning",
    "onnx",
    "onnxruntime",
    "onnxscript",
    "optax",
    "pytorch_lightning",
]
IMPORTS_EXTRA = re.compile(rf"^(import|from) ({'|'.join(EXTRA)})\b", re.MULTILINE)
#: Windows does not even import a file whose tests all have the mark `posix`.
ONLY_POSIX = re.compile(r"^pytestmark = .*\bpytest\.mark\.posix\b", re.MULTILINE)

#: A test gets the mark `system` if it needs a broker, has one of these fixtures, or its file has one of these
#: names at the top level. Another test whose subject is a program needs the mark written out.
SYSTEM_FIXTURES = {"package_of"}
SYSTEM_NAMES = {"Browser", "Program", "run_program", "subprocess", "type_in"}

# Failed assertions in these modules also show their values.
pytest.register_assert_rewrite("tests.messaging", "tests.broker", "tests.faults", "tests.core")

pytest_plugins = [
    "tests.broker.fixtures",
    "tests.durations",
    "tests.expired_waits",
    "tests.garbage",
    "tests.matrices",
    "tests.second_try",
    "tests.warm.fixtures",
]

# These tests need Wine. So they run only if their folder is named, as by `make test-windows`.
collect_ignore = ["windows"]

os.environ.setdefault("MPLBACKEND", "Agg")
# Several tests run at the same time. With more threads, torch wastes most of the processor's time on waiting.
os.environ["OMP_NUM_THREADS"] = "1"
# argparse would search for a translation of each of its texts, which takes a third of a parser's time.
os.environ["LANGUAGE"] = "C"
# The models of the tests are so small that optimising their code takes longer than running it.
os.environ["JAX_DISABLE_MOST_OPTIMIZATIONS"] = "1"
os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
os.environ["ORT_DISABLE_TELEMETRY"] = "1"
os.environ.pop("ROLEML_BROKER", None)
for variable in ("MAKEFLAGS", "MAKEOVERRIDES", "ARGS"):  # the make of a test would get these from `make test`
    os.environ.pop(variable, None)

# Shells make background programs ignore SIGINT, and nohup makes them ignore SIGHUP. Child processes would
# inherit this, but tests send them these signals.
signal.signal(signal.SIGINT, signal.default_int_handler)
if sys.platform != "win32":
    signal.signal(signal.SIGHUP, signal.SIG_DFL)

# pytest-timeout limits the time of a test. A deadline for single examples would fail on a busy machine.
settings.register_profile("roleml", deadline=None, print_blob=True)
settings.register_profile("quick", settings.get_profile("roleml"), max_examples=20)
settings.load_profile("roleml")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: takes seconds, so `make unit` leaves it out")
    config.addinivalue_line("markers", "extra: needs a package that the extra `unit` does not install")
    config.addinivalue_line("markers", "system: starts a broker, a program or a browser")
    config.addinivalue_line("markers", "posix: tests something that Windows lacks, or that is refused there")
    if without_extra(config):
        sys.meta_path.insert(0, WithoutExtra())


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if sys.platform == "win32":
        config.hook.pytest_deselected(items=[test for test in items if test.get_closest_marker("posix")])
        items[:] = [test for test in items if not test.get_closest_marker("posix")]
    for test in items:
        starts_programs = SYSTEM_FIXTURES & set(test.fixturenames) or vars(test.module).keys() & SYSTEM_NAMES
        if starts_programs or test.get_closest_marker("broker"):
            test.add_marker("system")


class WithoutExtra:
    """A finder of modules that refuses packages which the extra `unit` does not install."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name in EXTRA:
            text = f"No module named {name!r}. `make unit` does not install it: mark the test as `extra`"
            raise ModuleNotFoundError(text, name=name)


def without_extra(config: pytest.Config) -> bool:
    return "not extra" in config.option.markexpr


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files that need POSIX on Windows, and those that need other extras in `make unit`."""
    is_windows = sys.platform == "win32"
    if collection_path.suffix != ".py" or not (is_windows or without_extra(config)):
        return None
    source = collection_path.read_text(encoding="utf-8")
    if is_windows and ONLY_POSIX.search(source):
        return True
    return bool(without_extra(config) and IMPORTS_EXTRA.search(source)) or None


@contextlib.contextmanager
def log_as_it_was() -> Iterator[None]:
    """Restore the settings of the log after the block. For example, building an actor changes them."""
    root = logging.getLogger("roleml")
    handlers, level = root.handlers[:], root.level
    yield
    for handler in root.handlers[:]:
        if handler not in handlers:
            root.removeHandler(handler)
            handler.close()
    root.setLevel(level)


@pytest.fixture(autouse=True, scope="module")
def _log_of_the_module() -> Iterator[None]:
    """Restore the log after all tests of a module, because of fixtures that they share."""
    with log_as_it_was():
        yield


@pytest.fixture(autouse=True)
def _log_of_the_test() -> Iterator[None]:
    with log_as_it_was():
        yield


@pytest.fixture(autouse=True, scope="module")
def _import_path_of_the_module() -> Iterator[None]:
    """Remove the folders that actors and sites have added to Python's path. Each slows down later runs."""
    path = sys.path[:]
    yield
    added_by_packages = [each for each in sys.path if each not in path and each.startswith(sys.prefix)]
    sys.path[:] = path + added_by_packages
    sys.path_importer_cache.clear()


@pytest.fixture(autouse=True, scope="module")
def _floors_of_the_module() -> Iterator[None]:
    """Remove the floors that a test has imposed on this process, since later programs would inherit them."""
    yield
    os.environ.pop("ROLEML_FLOORS", None)
