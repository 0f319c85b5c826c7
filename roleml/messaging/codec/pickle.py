"""The encoding of arbitrary Python objects, between actors that trust each other."""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterable
from typing import Any

from roleml.messaging.codec.registry import Decoding, Encoding, Row, Unsupported
from roleml.messaging.exceptions import DecodeError
from roleml.shared.extras import install_command
from roleml.shared.signatures import explaining_annotation_errors

try:
    from roleml.shared.code_pickler import CodePickler as _Pickler

    _HINT = ""
except ImportError:
    from pickle import Pickler as _Pickler  # type: ignore[assignment]  # it is the base class

    _HINT = f"; {install_command('pickle')} adds cloudpickle, which also takes lambdas and local classes"


def _parts(value: Any, out: Encoding) -> Iterable[Any]:
    buffers: list[pickle.PickleBuffer] = []
    file = io.BytesIO()
    try:
        with explaining_annotation_errors():
            _Pickler(file, protocol=5, buffer_callback=buffers.append).dump(value)
        views = [buffer.raw() for buffer in buffers]
    except Exception as error:  # any class may raise anything from its __reduce__
        raise Unsupported(f"pickle cannot encode it either: {error}{_HINT}") from error
    return [out.blob(file.getvalue()), *map(out.buffer, views)]


def _value(parts: list[Any], source: Decoding) -> Any:
    if source.refuse_pickle:
        raise DecodeError(source.refuse_pickle)
    data = source.blob(parts[0])
    buffers = [bytearray(source.buffer(index)) for index in parts[1:]]
    try:
        return pickle.loads(data, buffers=buffers)
    except ImportError as error:
        lacks_cloudpickle = (error.name or "").startswith("cloudpickle")
        hint = f": {install_command('pickle')}" if lacks_cloudpickle else ""
        raise DecodeError(
            f"a pickled object needs a module that is not installed here: {error}{hint}"
        ) from error


ROWS = (Row(127, object, _parts, _value),)
