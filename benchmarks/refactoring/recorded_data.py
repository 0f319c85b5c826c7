"""The arrays, datasets, streams and files on which the runs of `recorded_runs.py` train."""

from __future__ import annotations

import csv
import itertools
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

Item = tuple[torch.Tensor, int]

SAMPLES = 240
FEATURES = 6
CLASSES = 3
#: Two classes together have more items than the 256 that RoleML inspects at the start of a stream.
STREAM_ITEMS = 450
#: A version that stores every stream gets an error here, before it fills the memory.
MOST_ENDLESS_ITEMS = 200_000
TABLE = "patients.csv"
TEXTS = "notes.csv"
IMAGES = "images"


def make_samples() -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return inputs, a class for each sample, and a number for each sample."""
    generator = np.random.default_rng(0)
    inputs = generator.normal(size=(SAMPLES, FEATURES)).astype(np.float32)
    labels = inputs[:, :CLASSES].argmax(axis=1)
    numbers = 100 + 20 * inputs[:, 0] - 5 * inputs[:, 1]
    return inputs, labels, numbers


def make_dataset(rows: slice = slice(None)) -> TensorDataset:
    inputs, labels, _ = make_samples()
    return TensorDataset(torch.from_numpy(inputs[rows]), torch.from_numpy(labels[rows]))


def make_texts() -> list[str]:
    """Return a text of one to three words for each sample. Its first word gives the class."""
    inputs, _, _ = make_samples()
    rankings = np.argsort(-inputs[:, :CLASSES])
    return [" ".join("abc"[at] for at in ranking[: 1 + row % 3]) for row, ranking in enumerate(rankings)]


def make_survival_times(rows: slice) -> TensorDataset:
    """Return each patient's inputs, the time of observation, and 1 if it ended with the event."""
    inputs = torch.from_numpy(make_samples()[0][rows])
    return TensorDataset(inputs, (inputs[:, 1] - inputs[:, 0]).exp(), (inputs[:, 2] < 0.5).float())


def make_noisy_images() -> TensorDataset:
    """Return noisy images, and as targets the clean ones, which have a common background."""
    generator = np.random.default_rng(2)
    clean = 0.3 * generator.random((60, 1, 4, 4)) + np.linspace(0, 2, 4)
    noisy = clean + generator.normal(0, 0.25, clean.shape)
    return TensorDataset(torch.from_numpy(noisy).float(), torch.from_numpy(clean).float())


def make_masked_images() -> TensorDataset:
    """Return images, and as targets a class for each pixel."""
    noisy, clean = make_noisy_images().tensors
    return TensorDataset(noisy, (clean[:, 0] > 1).long())


class NoisyItems(TensorDataset):
    """A dataset that augments its items with torch's global generator."""

    def __getitem__(self, index: int) -> tuple[torch.Tensor, ...]:
        inputs, label = super().__getitem__(index)
        return inputs + 0.1 * torch.randn(FEATURES), label


class CachedItems(TensorDataset):
    """A dataset whose cache rounds the items, so that the weights show whether the cache has lasted."""

    def __init__(self, *tensors: torch.Tensor) -> None:
        super().__init__(*tensors)
        self.cache: dict[int, tuple[torch.Tensor, ...]] = {}

    def __getitem__(self, index: int) -> tuple[torch.Tensor, ...]:
        if index in self.cache:
            return self.cache[index]
        inputs, label = super().__getitem__(index)
        self.cache[index] = inputs.round(decimals=1), label
        return inputs, label


class Stream(IterableDataset):
    """A stream without a length. If its items are an iterator, it can be read only once."""

    def __init__(self, items: Iterable[Item]) -> None:
        self.items = items

    def __iter__(self) -> Iterator[Item]:
        return iter(self.items)


class SizedStream(Stream):
    def __len__(self) -> int:
        return STREAM_ITEMS


class NoisyStream(Stream):
    """A stream with new noise in each pass."""

    def __iter__(self) -> Iterator[Item]:
        return ((inputs + 0.1 * torch.randn(FEATURES), label) for inputs, label in self.items)


class GrowingStream(Stream):
    """A log that has its second half only after the two readings that precede round 1."""

    readings = 0

    def __iter__(self) -> Iterator[Item]:
        self.readings += 1
        return itertools.islice(self.items, STREAM_ITEMS // 2 if self.readings <= 2 else None)


class SlowStream(Stream):
    """A stream whose first reading stalls for longer than RoleML reads ahead for a `fit`."""

    stall_s = 10.5

    def __iter__(self) -> Iterator[Item]:
        for item in self.items:
            yield item
            time.sleep(self.stall_s)
            self.stall_s = 0


class EndlessStream(IterableDataset):
    def __init__(self, seed: int) -> None:
        self.seed = seed

    def __iter__(self) -> Iterator[Item]:
        generator = np.random.default_rng(self.seed)
        for _ in range(MOST_ENDLESS_ITEMS):
            inputs = generator.normal(size=FEATURES).astype(np.float32)
            yield torch.from_numpy(inputs), int(inputs[:CLASSES].argmax())
        raise RuntimeError("the run tries to read an endless stream to its end")


def make_items(seed: int) -> list[Item]:
    """Return the items of a finite stream."""
    return list(itertools.islice(EndlessStream(seed), STREAM_ITEMS))


def read_stream(_path: str) -> DataLoader:
    return DataLoader(Stream(make_items(1)), batch_size=32)


def read_noisy_images(_path: str) -> TensorDataset:
    return make_noisy_images()


def write_data_files() -> None:
    """Write two tables and a folder of images into the current folder."""
    inputs, labels, numbers = make_samples()
    with Path(TABLE).open("w", newline="", encoding="utf-8") as file:
        table = csv.writer(file)
        table.writerow(["site", "patient", "admitted", "age", "glucose", "ward", "cost", "readmitted"])
        for row in range(SAMPLES):
            site = ("north", "south", "west")[row // 2 % 3]
            admitted = f"2024-{row % 12 + 1:02}-{row % 28 + 1:02}"
            age = round(60 + 10 * float(inputs[row, 0]))
            glucose = f"{6 + inputs[row, 1]:.1f}" if row % 11 else ""
            ward = ("surgery", "cardiology", "geriatrics")[labels[row]]
            readmitted = "yes" if inputs[row, 0] + inputs[row, 3] > 0 else "no"
            table.writerow([site, f"p{row // 2}", admitted, age, glucose, ward, numbers[row], readmitted])

    with Path(TEXTS).open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("note", "label"), *zip(make_texts(), labels, strict=True)])

    generator = np.random.default_rng(1)
    for channel, colour in enumerate(("red", "green", "blue")):
        folder = Path(IMAGES, colour)
        folder.mkdir(parents=True)
        for number in range(20):
            pixels = generator.integers(0, 180, size=(12, 12, 3), dtype=np.uint8)
            pixels[:, :, channel] += 60
            Image.fromarray(pixels).save(folder / f"{number}.png")
