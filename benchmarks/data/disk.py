"""Data on disk: `federated.train` beside a plain PyTorch loop with the same loaders.

Each measurement has a process of its own. Imports and the writing of the files are not timed. The memory is
measured only on Linux.

The photos get random crops, for four clients with two workers each, and five rounds. A delay for each read
imitates a network drive. The scans have a mask. The denoiser has 12 parameters, and trains on 100 images.
"""

from __future__ import annotations

import argparse
import copy
import gc
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, Dataset

from benchmarks.rows import Row, at_most, report, write
from roleml import federated

#: the photos of four clients, of the validation and of the test
PHOTOS = [*(range(first, first + 256) for first in range(0, 1024, 256)), range(1024, 1152), range(1152, 1408)]
STATUS = Path("/proc/self/status")
READS = Path("reads")


class Items(Dataset[Any]):
    """A dataset that holds nothing, and calls a function for each item."""

    def __init__(self, numbers: range, read: Callable[[int], Any]) -> None:
        self.numbers = numbers
        self.read = read

    def __len__(self) -> int:
        return len(self.numbers)

    def __getitem__(self, index: int) -> Any:
        return self.read(self.numbers[index])


def plain_loop(model: nn.Module, loaders: Sequence[Any], rounds: int) -> None:
    """Average the clients' models and validate in each round, and test once."""
    *clients, validation, test = loaders

    def loss_on(loader: Any) -> float:
        with torch.no_grad():
            return float(sum(nn.functional.cross_entropy(model.eval()(x), y).item() for x, y in loader))

    for _ in range(rounds):
        states = []
        for loader in clients:
            own = copy.deepcopy(model).train()
            optimizer = torch.optim.SGD(own.parameters(), 0.05)
            for x, y in loader:
                optimizer.zero_grad()
                torch.autograd.backward(nn.functional.cross_entropy(own(x), y))
                optimizer.step()
            states.append(own.state_dict())
        model.load_state_dict({name: sum(each[name] for each in states) / len(states) for name in states[0]})
        loss_on(validation)
    loss_on(test)


def with_roleml(model: nn.Module, loaders: Sequence[Any], rounds: int, **options: Any) -> None:
    *clients, validation, test = loaders
    options["batch_size"] = clients[0].batch_size
    federated.train(model, clients, validation=validation, test=test, rounds=rounds, quiet=True, **options)


PROGRAMS: dict[str, Callable[..., None]] = {
    "loop": plain_loop,
    "roleml": with_roleml,
    "classes": partial(with_roleml, classes=["0", "1", "2", "3"]),
}


def read_photo(transform: Any, wait_s: float, number: int) -> tuple[Any, int]:
    time.sleep(wait_s)
    with READS.open("ab") as file:
        file.write(b".")
    with Image.open(f"{number}.jpg") as image:
        return transform(image), number % 4


def photos(program: str, rounds: int, wait_s: float) -> list[float]:
    """Train on JPEG files with two workers for each loader. Return the seconds, and the files read."""
    from torchvision import transforms

    augmented = [transforms.RandomResizedCrop(64), transforms.RandomHorizontalFlip(), transforms.ToTensor()]
    centred = [transforms.Resize(72), transforms.CenterCrop(64), transforms.ToTensor()]
    loaders = []
    for numbers in PHOTOS:
        is_client = numbers in PHOTOS[:-2]
        read = partial(read_photo, transforms.Compose(augmented if is_client else centred), wait_s)
        loaders.append(DataLoader(Items(numbers, read), 32, shuffle=is_client, num_workers=2))
    model = nn.Sequential(
        nn.Conv2d(3, 8, 5, 2), nn.ReLU(), nn.Conv2d(8, 16, 3, 2), nn.ReLU(), nn.Flatten(), nn.Linear(3136, 4)
    )
    torch.optim.SGD(model.parameters())  # imports a large part of torch
    READS.write_bytes(b"")
    began_s = time.perf_counter()
    PROGRAMS[program](model, loaders, rounds)
    return [time.perf_counter() - began_s, READS.stat().st_size]


def noise(seed: int, *shape: int) -> torch.Tensor:
    return torch.rand(shape, generator=torch.Generator().manual_seed(seed))


def memory_mb(field: str) -> float:
    return int(re.findall(rf"{field}:\s+(\d+)", STATUS.read_text(encoding="utf-8"))[0]) * 1024 / 1e6


def scans(program: str, count: int) -> list[float]:
    """Segment scans of 64³ for one round. Return the growth of the peak memory, and that peak."""

    def read(side: int, number: int) -> tuple[Any, Any]:
        volume = noise(number, 1, side, side, side)
        return volume, (volume[0] > 0.5).long()

    def train(side: int, count: int) -> None:
        ends = [round(count * share) for share in (0, 0.35, 0.7, 0.8, 1)]
        parts = map(range, ends, ends[1:], strict=False)
        loaders = [DataLoader(Items(numbers, partial(read, side)), 2) for numbers in parts]
        PROGRAMS[program](nn.Conv3d(1, 2, 1), loaders, 1)

    train(4, 20)  # for the imports
    gc.collect()
    Path("/proc/self/clear_refs").write_bytes(b"5")  # forgets the earlier peak
    before_mb = memory_mb("VmRSS")
    train(64, count)
    return [memory_mb("VmHWM") - before_mb, memory_mb("VmHWM")]


def denoiser() -> list[float]:
    """Return the processor time of one round on 100 images, with 8 and with 128 pixels on each side."""

    def read(side: int, number: int) -> tuple[Any, Any]:
        clean = noise(number, 3, side, side)
        return clean + 0.1 * noise(number + 1000, 3, side, side), clean

    seconds = []
    for side in (8, 8, 128):  # the first run is for the imports
        began_s = time.process_time()
        data = Items(range(100), partial(read, side))
        federated.train(nn.Conv2d(3, 3, 1), data, clients=2, batch_size=4, rounds=1, quiet=True)
        seconds.append(time.process_time() - began_s)
    return seconds[1:]


WORKLOADS: dict[str, Callable[..., list[float]]] = {"photos": photos, "scans": scans, "denoiser": denoiser}


def measure(folder: Path, *call: Any) -> Any:
    """Run a workload with its arguments in a new process that works in `folder`. Return its figures."""
    command = [sys.executable, "-m", "benchmarks.data.disk", "--call", json.dumps([str(folder), *call])]
    return json.loads(subprocess.check_output(command, text=True).splitlines()[-1])


def ratio(name: str, ours: float, theirs: float, target: float, unit: str) -> Row:
    return at_most(name, ours / theirs, target, f"{round(ours, 1):,g} {unit} / {round(theirs, 1):,g} {unit}")


def photo_rows(folder: Path, rounds: int, turns: int) -> list[Row]:
    for number in range(PHOTOS[-1].stop):
        pixels = np.random.default_rng(number).integers(0, 256, (48, 64, 3), dtype=np.uint8)
        Image.fromarray(pixels).resize((500, 375)).save(folder / f"{number}.jpg", quality=90)
    rows = []
    reads = {}
    for name, wait_s, target in (("photos", 0, 0.9), ("photos with 5 ms for each read", 0.005, 1.0)):
        seconds: dict[str, list[float]] = {"roleml": [], "loop": []}
        for program in list(seconds) * turns:
            spent_s, reads[program] = measure(folder, "photos", program, rounds, wait_s)
            seconds[program].append(spent_s)
        ours_s, theirs_s = map(statistics.median, seconds.values())
        rows.append(ratio(f"{name}: time / plain loop", ours_s, theirs_s, target, "s"))
    _, with_classes = measure(folder, "photos", "classes", rounds, 0)
    return [
        *rows,
        ratio("photos: files read / plain loop", reads["roleml"], reads["loop"], 1.25, "files"),
        ratio("photos with `classes`: files read / plain loop", with_classes, reads["loop"], 1.03, "files"),
    ]


def scan_rows(folder: Path, count: int) -> list[Row]:
    growth_mb, peak_mb = measure(folder, "scans", "roleml", count)
    loop_mb, _ = measure(folder, "scans", "loop", count)
    _, tenfold_mb = measure(folder, "scans", "roleml", 10 * count)
    return [
        ratio(f"{count} scans: growth of the peak memory / plain loop", growth_mb, loop_mb, 2, "MB"),
        ratio(f"peak memory with {10 * count:,} scans / with {count}", tenfold_mb, peak_mb, 1.1, "MB"),
    ]


def denoiser_row(folder: Path) -> Row:
    small_s, large_s = measure(folder, "denoiser")
    name = "denoiser: CPU seconds for 128² pixels beyond those for 8²"
    return at_most(name, large_s - small_s, 1, f"{large_s:.2f} s - {small_s:.2f} s", comparable=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round, and fewer scans")
    parser.add_argument("--only", choices=WORKLOADS, action="append")
    parser.add_argument("--turns", type=int, default=1, help="runs of each program on the photos")
    parser.add_argument("--json", type=Path)
    parser.add_argument("--call", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.call:
        folder, name, *arguments = options.call
        os.chdir(folder)
        print(json.dumps(WORKLOADS[name](*arguments)))
        return
    names = options.only or WORKLOADS
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        if "photos" in names:
            rows += photo_rows(Path(folder), 1 if options.quick else 5, options.turns)
        if "scans" in names and STATUS.exists():
            rows += scan_rows(Path(folder), 20 if options.quick else 100)
        if "denoiser" in names:
            rows.append(denoiser_row(Path(folder)))
    report(rows, "data on disk")
    write(rows, options.json)


if __name__ == "__main__":
    main()
