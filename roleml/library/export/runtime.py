"""ONNX Runtime, in which the export tries a file."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.library.data.common.reader_tools import Array

_FATAL_ONLY = 4


def import_runtime() -> Any:
    """Import ONNX Runtime without its telemetry, which would send reports to Microsoft."""
    os.environ.setdefault("ORT_DISABLE_TELEMETRY", "1")
    import onnxruntime

    onnxruntime.disable_telemetry_events()  # for an earlier import, and for older builds on Windows
    return onnxruntime


def run_batches(content: bytes, batches: Sequence[Mapping[str, Array]]) -> list[list[Array]]:
    """Return a file's outputs for each batch of inputs. Raise ValueError if the runtime cannot run it."""
    runtime = import_runtime()
    options = runtime.SessionOptions()
    options.log_severity_level = _FATAL_ONLY
    options.intra_op_num_threads = 1
    try:
        session = runtime.InferenceSession(content, options, providers=["CPUExecutionProvider"])
        return [session.run(None, inputs) for inputs in batches]
    except Exception as error:  # its errors have no common class
        raise ValueError(
            f"ONNX Runtime cannot run the file, so it was not written ({str(error).strip()}); use 'predict' "
            "for this model"
        ) from error
