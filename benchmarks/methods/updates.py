"""The cost of the steps for smaller updates, compared with plain encoding and with the time that they save.

    python -m benchmarks.methods.updates [--quick]

A client applies the steps to a trained model, the codec encodes and decodes the result, and the server
reverts the steps. The value is the total time, relative to encoding and decoding the plain model. A row meets
its target if the steps take less time than they save on a connection with 100 Mbit/s.

All times are processor time with one thread, which hardly depends on other programs.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
from threadpoolctl import threadpool_limits

from benchmarks.rows import Row, report, write
from roleml.core.context import RoleInstanceID
from roleml.library.updates.pipeline import Pipeline
from roleml.messaging.codec import Codec

SIZES_MB = (1, 25, 100)
BYTES_PER_S = 100e6 / 8
REPEATS = 5
PIPELINES: list[list[Any]] = [
    [],
    ["delta"],
    ["delta", {"clip": {"norm": 1.0}}],
    ["delta", {"clip": {"norm": 1.0}}, {"noise": {"multiplier": 1.0, "at": "clients"}}],
    ["delta", "top-k"],
    ["delta", "random-k"],
    ["delta", "low-rank"],
    ["delta", "half"],
    ["delta", "int8"],
    ["delta", "int4"],
    ["delta", "zstd"],
    ["delta", "int8", "zstd"],
    ["delta", "top-k", "int8", "zstd"],
]

CLIENT: Any = SimpleNamespace(id=RoleInstanceID("client", "trainer"), ctx=SimpleNamespace(seed=1))
SERVER: Any = SimpleNamespace(id=RoleInstanceID("server", "coordinator"))
codec = Codec()


def models(size_mb: int) -> tuple[Any, Any]:
    """Return a model of matrices with 1 MB each, before and after training."""
    random = np.random.default_rng(1)
    before = {f"layer{i}": random.normal(size=(512, 512)).astype(np.float32) for i in range(size_mb)}
    after = {}
    for name, weights in before.items():  # a few weights change much more than the others
        change = random.normal(size=weights.shape) * random.gamma(0.5, size=weights.shape)
        after[name] = weights + (1e-3 * change).astype(np.float32)
    return before, after


def name_of(step: Any) -> str:
    return step if isinstance(step, str) else next(iter(step))


def timed(steps: Sequence[Any], before: Any, after: Any) -> tuple[float, int]:
    """Return the median time of an update, including both ends, and its size."""
    sender, receiver, seconds, nbytes = Pipeline(steps), Pipeline(steps), [], 0
    for _ in range(REPEATS):
        start = time.process_time()
        packed, _ = sender.pack(after, before, CLIENT)
        body = codec.encode(packed).snapshot()
        receiver.unpack(codec.decode(body), before, SERVER, CLIENT.id)
        seconds.append(time.process_time() - start)
        nbytes = body.nbytes
    return statistics.median(seconds), nbytes


def measure(size_mb: int) -> list[Row]:
    before, after = models(size_mb)
    rows, (plain_s, plain_bytes) = [], timed([], before, after)
    for steps in PIPELINES:
        seconds, nbytes = timed(steps, before, after) if steps else (plain_s, plain_bytes)
        saved_s = (plain_bytes - nbytes) / BYTES_PER_S
        compresses = nbytes < 0.9 * plain_bytes
        rows.append(
            Row(
                f"{size_mb} MB, {' + '.join(map(name_of, steps)) or 'plain'}",
                seconds / plain_s,
                "less time than it saves" if compresses else "",
                seconds - plain_s < saved_s if compresses else None,
                f"{1e3 * seconds:,.1f} ms, {nbytes / 1e6:,.2f} MB"
                + (f", saves {1e3 * saved_s:,.0f} ms" if compresses else ""),
            )
        )
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="without 100 MB")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    with threadpool_limits(1):
        rows = [row for size_mb in SIZES_MB[: 2 if options.quick else 3] for row in measure(size_mb)]
    report(rows, "updates / plain encoding")
    write(rows, options.json)


if __name__ == "__main__":
    main()
