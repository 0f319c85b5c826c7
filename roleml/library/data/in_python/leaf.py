"""The JSON files of LEAF, such as FEMNIST and Shakespeare, whose users are the clients.

Caldas et al., "LEAF: A Benchmark for Federated Settings", 2018 (arXiv:1812.01097).
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.object_reader import collect_batches, read_objects
from roleml.shared.paths import is_file
from roleml.shared.text_files import read_text


def is_leaf(path: object) -> bool:
    """Return True if a file begins like a JSON file of the LEAF benchmark, such as those of FEMNIST."""
    if not isinstance(path, Path) or path.suffix.lower() != ".json" or not is_file(path):
        return False
    with path.open("rb") as file:
        start = file.read(200).removeprefix(codecs.BOM_UTF8)
    return bool(re.match(rb'\s*\{\s*"(users|num_samples|user_data|hierarchies)"\s*:\s*[\[{]', start))


def read_leaf(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Read JSON files of the LEAF benchmark, with each user as a client.

    One file at a time is in memory.

    An image of FEMNIST has the shape `(1, 28, 28)`. A line of Shakespeare is the ASCII codes of its
    characters, and its class is the next character. A tweet of Sent140 is a text.
    """
    users = []
    sizes = []

    def user_batches() -> Iterator[tuple[Any, Any]]:
        """Yield `(samples, labels)` for each user in the LEAF files, and record the user's name and size."""
        for file, _, part in pieces:
            text = read_text(file)
            try:
                data = json.loads(text)["user_data"]
                pairs_by_user = {
                    user: list(zip(samples["x"], samples["y"], strict=True)) for user, samples in data.items()
                }
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                raise ValueError(
                    f"{file} needs 'user_data' with 'x' and 'y' for each user: {error}"
                ) from error
            for user, pairs in pairs_by_user.items():
                if pairs:
                    users.append(Piece(file, user, part))
                    sizes.append(len(pairs))
                    yield [_convert_sample(x, y) for x, y in pairs], [y for _, y in pairs]

    source = read_objects([Piece(collect_batches(user_batches(), options))], replace(options, by=None))
    parts, owners = Source.places(users, sizes)
    return replace(source, parts=parts, owners=owners, task="classification")


def _convert_sample(x: Any, y: Any) -> Any:
    """Convert a LEAF sample `x` from JSON to a float array, to a text, or to an array of ASCII codes.

    A string becomes ASCII codes if its label `y` is a string too, as in the Shakespeare data.
    """
    if isinstance(x, str):
        if isinstance(y, str):
            return np.frombuffer(x.encode("ascii", "replace"), np.uint8)
        return x
    if isinstance(x[-1], str):
        # id, date, query, user, text
        if len(x) > 4:
            return x[4]
        return x[-1]
    values = np.array(x, np.float32)
    if values.size == 784:
        return values.reshape(1, 28, 28)
    return values
