"""The default start method in a program that imports RoleML."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.posix, pytest.mark.cold_starts]

DEFAULT = "spawn" if sys.platform == "darwin" else "fork"
CHOICE = "multiprocessing.set_start_method('forkserver')"
#: as a progress bar of tqdm does
USE = "multiprocessing.RLock()"


def output_of(folder: Path, *lines: str) -> str:
    (folder / "script.py").write_text("\n".join(lines))
    return subprocess.check_output([sys.executable, "script.py"], cwd=folder, text=True, timeout=200).strip()


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("before", "after", "method"),
    [
        ("", "", DEFAULT),
        ("", USE, DEFAULT),
        (USE, "", DEFAULT),
        ("", CHOICE, "forkserver"),
        (CHOICE, "", "forkserver"),
        ("import settings", "", "forkserver"),
        ("multiprocessing.set_start_method('spawn')", "", "spawn"),
    ],
)
def test_only_a_choice_replaces_the_default(tmp_path: Path, before: str, after: str, method: str) -> None:
    (tmp_path / "settings.py").write_text(f"import multiprocessing\n{CHOICE}")
    report = "print(multiprocessing.get_start_method())"
    assert (
        output_of(tmp_path, "import multiprocessing", before, "import roleml.essentials", after, report)
        == method
    )


@pytest.mark.parametrize(("cell", "method"), [(USE, DEFAULT), (CHOICE, "forkserver")])
def test_an_earlier_cell_of_a_notebook_counts_only_if_it_chose(
    tmp_path: Path, cell: str, method: str
) -> None:
    (tmp_path / "cell").write_text(cell)
    kernel = "import multiprocessing, pathlib; _ih = [pathlib.Path('cell').read_text()]; exec(_ih[0])"
    assert (
        output_of(tmp_path, kernel, "import roleml.essentials", "print(multiprocessing.get_start_method())")
        == method
    )


OWN_WORKERS = """
import multiprocessing, os, torch
from roleml import federated

def fit(model, batches):
    class Items(torch.utils.data.Dataset):
        def __len__(self):
            return 1
        def __getitem__(self, index):
            return os.getppid()

    (parent,) = torch.utils.data.DataLoader(Items(), num_workers=1, collate_fn=lambda items: items[0])
    with multiprocessing.Pool(1) as pool:
        print(parent == pool.apply(os.getppid) == os.getpid())
    model.bias.data += 1

data = torch.rand(20, 2), torch.arange(20) % 2
federated.train(torch.nn.Linear(2, 2), data, fit=fit, clients=1, rounds=1, quiet=True)
"""


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.extra
@pytest.mark.system
def test_a_script_without_a_main_guard_starts_its_own_workers_in_a_run(tmp_path: Path) -> None:
    assert set(output_of(tmp_path, OWN_WORKERS).split()) == {"True"}
