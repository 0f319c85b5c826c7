"""A program that prints checksums of compressed and masked updates of a large model, in any release."""

from __future__ import annotations

import hashlib
import json
import sys
from types import SimpleNamespace

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.library.secure.ciphers import mask_stream
from roleml.library.secure.messages import request_digest
from roleml.library.secure.vector import Vector, checked, fields_of
from roleml.library.updates import Cohort, Pipeline

ROLE = SimpleNamespace(id=RoleInstanceID("client1", "trainer"), ctx=SimpleNamespace(seed=1))
COHORT = Cohort(ROLE, 2, 2, 2, 2)
#: No array ends where a block ends, and even the row of `int4` is a long one.
SHAPES = [(701, 1001), (3,), (0,), (), (1201, 1201), (255,)]
CLIP = {"clip": {"norm": 1.0}}
COMPRESSED = [
    ["int8"],
    ["delta"],
    ["delta", CLIP, "int8"],
    ["delta", "int4"],
    ["delta", "half"],
    ["delta", {"top-k": {"share": 0.01}}, "int8"],
    ["delta", "random-k"],
    ["delta", {"top-k": {"share": 0.6}}, "int4", "zstd"],
    ["delta", "low-rank"],
    ["delta", "zstd"],
]
MASKED = [
    ["secure-sum"],
    ["delta", CLIP, "int8", {"secure-sum": {"bits": 32}}],
    ["delta", {"secure-sum": {"bits": 16, "limit": 64}}],
    ["delta", {"secure-sum": {"bits": 64}}],
]


def model(seed, shapes=SHAPES):
    draws = np.random.default_rng(seed)
    return {f"w{i}": draws.random(shape, np.float32) for i, shape in enumerate(shapes)}


def checksum(value):
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        return list(map(checksum, value))
    if isinstance(value, np.ndarray):
        return f"{value.dtype} {value.shape} {hashlib.sha256(value.tobytes()).hexdigest()}"
    return repr(value)


def compressed(steps, known, trained):
    pipeline = Pipeline(steps)
    for _ in range(2):  # the second update has the error feedback
        packed, _ = pipeline.pack(trained, known, ROLE)
    params = pipeline.unpack(packed, known, ROLE, ROLE.id)
    return [packed.values, packed.extras, pipeline.lost, params, pipeline.merged(params, known, COHORT)]


def streams(sign):
    return [(sign, mask_stream(b"own", b"session")), (-sign, mask_stream(b"pair", b"session"))]


def masked(steps, known, trained):
    pipeline = Pipeline(steps)
    pipeline.end(COHORT)
    arrays = checked({"counts": np.arange(-2, 3), **pipeline.terms(trained, known, ROLE, 3)})
    own, total = (Vector(fields_of(arrays), pipeline.secure.bits) for _ in range(2))
    own.fill(arrays, 2)
    plain = own.packed()
    own.mask(streams(1))
    total.add(*own.packed())
    total.add(*plain)
    total.mask(streams(-1))
    return [own.packed(), pipeline.secure.mean(total.arrays(2), pipeline.layout_of(known))]


if __name__ == "__main__":
    models = model(0), model(1)
    found = {str(steps): checksum(compressed(steps, *models)) for steps in COMPRESSED}
    found |= {str(steps): checksum(masked(steps, *models)) for steps in MASKED}
    sys.stdout.write(
        json.dumps({**found, "requests": [request_digest(each).hex() for each in (None, models[0])]})
    )
