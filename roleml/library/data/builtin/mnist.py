"""Datasets in the file format of MNIST, which Fashion-MNIST, KMNIST, EMNIST and QMNIST also use.

LeCun, Cortes, Burges, "The MNIST database of handwritten digits". The format is called IDX. A file has two
zero bytes, a byte for the type, a byte for the number of dimensions, the sizes as big-endian integers, and
then the values.
"""

from __future__ import annotations

import gzip
import math
import os
import re
import struct
from pathlib import Path
from typing import Any, Literal

import numpy as np
import numpy.typing as npt

from roleml.library.data.batching.array_views import combine
from roleml.library.data.common.reading import read_once
from roleml.library.data.generic.templates import XYDataset
from roleml.library.data.splits.partition import check_share, split_for_clients
from roleml.shared.paths import is_file

__all__ = ["MNISTDataset", "combine", "read_idx", "read_parts"]

_TYPES = {0x08: ">u1", 0x09: ">i1", 0x0B: ">i2", 0x0C: ">i4", 0x0D: ">f4", 0x0E: ">f8"}
_FILES: dict[Literal["train", "test"], str] = {"train": "train", "test": "(t10k|test)"}


def read_idx(path: str | os.PathLike[str]) -> npt.NDArray[Any]:
    """Return the array in an IDX file, which may be compressed (``.gz``), in the byte order of this machine.

    Raises:
        FileNotFoundError: the file does not exist.
        ValueError: the file is not an IDX file, or is incomplete.
    """
    data = Path(path).read_bytes()
    if data[:2] == b"\x1f\x8b":
        data = gzip.decompress(data)
    if len(data) < 4 or data[:2] != b"\0\0" or data[2] not in _TYPES:
        raise ValueError(f"{path} is not an IDX file: it begins with {data[:4]!r}")
    dtype = np.dtype(_TYPES[data[2]])
    dimensions = data[3]
    begin = 4 + 4 * dimensions
    if len(data) < begin:
        raise ValueError(f"{path} ends within its own header")
    shape = struct.unpack(f">{dimensions}I", data[4:begin])
    expected = begin + math.prod(shape) * dtype.itemsize
    if len(data) != expected:
        raise ValueError(f"{path} has {len(data)} bytes, but its header says {expected}, for shape {shape}")
    return np.frombuffer(data, dtype, offset=begin).reshape(shape).astype(dtype.newbyteorder("="))


class MNISTDataset(XYDataset):
    """The images and labels in a folder of IDX files, or the share of them that one client owns.

    `x` is a float32 array `(n, 1, rows, columns)` scaled to [0, 1], `y` an int64 array `(n,)`. The files
    have their original names, `train-images-idx3-ubyte` and so on, with or without `.gz`. If the folder has
    several sets, as that of EMNIST does, `name` selects one, such as `letters`.

    With `clients`, this is the share of client number `client` (from 0): even, or with labels skewed by a
    Dirichlet distribution of this `alpha`. The shares of one `seed` are disjoint and cover everything.

    Raises:
        FileNotFoundError: a file is missing.
        ValueError: a file is not an IDX file; images and labels do not match; `client` is given without
            `clients` or the reverse, or is out of range.
    """

    x: npt.NDArray[np.float32]
    y: npt.NDArray[np.int64]

    def __init__(
        self,
        root: str | os.PathLike[str],
        part: Literal["train", "test"] = "train",
        client: int | None = None,
        clients: int | None = None,
        alpha: float | None = None,
        seed: int = 0,
        name: str = "",
    ) -> None:
        """Load the training or test IDX files in `root`, or the samples of client number `client` of
        `clients`.

        `alpha` skews the clients' labels by a Dirichlet distribution. `name` selects one of several sets
        in the folder, such as EMNIST's `letters`.
        """
        if part not in _FILES:
            raise ValueError(f"unknown part {part!r}: choose 'train' or 'test'")
        check_share(client, clients, alpha)
        # a client with a share is probably not the only one on this machine
        read = _read_split if clients is None else _read_split_cached
        images, labels = read(os.fspath(root), part, name)
        y = labels.astype(np.int64)
        indices = np.arange(len(y))
        if client is not None and clients is not None:
            indices = split_for_clients(y, clients, alpha=alpha, seed=seed)[client]
        super().__init__((images[indices] / np.float32(255)).astype(np.float32)[:, None], y[indices])


def read_parts(folder: Path) -> dict[str, tuple[npt.NDArray[Any], npt.NDArray[Any]]]:
    """Read a folder of MNIST-style IDX files as `{"train": (images, labels), "test": (images, labels)}`.

    A split without files is left out.
    """
    names = [file.name for file in folder.glob("*-images[-.]idx*")]
    parts = [
        part for part, word in _FILES.items() if any(re.search(f"{word}-images", name) for name in names)
    ]
    datasets = {part: MNISTDataset(folder, part) for part in parts}
    return {part: (dataset.x, dataset.y) for part, dataset in datasets.items()}


def _read_split(root: str, part: Any, name: str) -> tuple[npt.NDArray[Any], npt.NDArray[Any]]:
    """Return the unscaled images and the labels of the split `part` from the IDX files in `root`.

    `name` selects one of several sets, such as EMNIST's `letters`, and may be empty.
    """
    files = [_find_idx_file(Path(root), part, content, name) for content in ("images", "labels")]
    images, labels = map(read_idx, files)
    if labels.ndim == 2 and "idx2" in files[1].name:  # in QMNIST, the other columns describe the writer
        labels = labels[:, 0]
    if images.ndim != 3 or labels.ndim != 1 or len(images) != len(labels):
        raise ValueError(f"images {images.shape} and labels {labels.shape} in {root} do not match")
    # EMNIST stores its images column by column
    if files[0].name.startswith("emnist"):
        images = images.transpose(0, 2, 1)
    return images, labels


_read_split_cached = read_once(_read_split)


def _find_idx_file(folder: Path, part: Any, content: str, name: str) -> Path:
    """Return the IDX file with the `content` "images" or "labels" of the split `part`, "train" or "test".

    `name` selects one of several sets, such as EMNIST's `letters`. Archives use `-idx3-ubyte` or
    `.idx3-ubyte`. Raise an error if no file matches, or if several sets do.
    """
    pattern = re.compile(rf"(?:(\w.*)-)?{_FILES[part]}-{content}[-.]idx\d-(ubyte|int)(\.gz)?")
    matches = (
        pattern.fullmatch(file.name) for file in sorted(folder.glob("*"), reverse=True) if is_file(file)
    )
    files_by_set = {
        match[1] or "": folder / match[0] for match in matches if match and (match[1] or "").endswith(name)
    }
    if not files_by_set:
        wanted = f"{name}{'-' * bool(name)}{'t10k' if part == 'test' else part}-{content}"
        raise FileNotFoundError(f"no file {wanted}-idx... in {folder}, nor {wanted}-idx....gz")
    if len(files_by_set) > 1 and name not in files_by_set:
        raise ValueError(f"{folder} has the sets {', '.join(sorted(files_by_set))}; choose one with 'name'")
    return files_by_set.get(name) or files_by_set.popitem()[1]
