"""Functions that read the files of CIFAR-10 and CIFAR-100."""

from __future__ import annotations

import os
import pickle
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt


def unpickle(file: str | os.PathLike[str]) -> tuple[npt.NDArray[np.uint8], list[int]]:
    """Return the rows, of shape `(n, 3072)`, and the labels of an original file, such as `data_batch_1`.

    The file may come from an untrusted source, so only arrays are accepted inside it.

    Raises:
        pickle.UnpicklingError: the file contains other objects than CIFAR-10 files do.
        KeyError: the file is a pickle with other contents.
    """
    content = load_batch(file)
    return content["data"], content["labels"]


def load_batch(file: str | os.PathLike[str]) -> dict[str, Any]:
    """Return the arrays and lists in a pickled dict, by their names. Nothing in the file is executed.

    Raises:
        pickle.UnpicklingError: the file is damaged, or has other objects than CIFAR's files do.
    """
    with open(file, "rb") as stream:
        try:
            return {
                os.fsdecode(key): value.array if isinstance(value, _PickledArray) else value
                for key, value in _ArrayUnpickler(stream, encoding="bytes").load().items()
            }
        except (ArithmeticError, AttributeError, EOFError, LookupError, TypeError, ValueError) as error:
            raise pickle.UnpicklingError("the file is damaged, or is not a pickled dict") from error


def rows_to_images(rows: npt.NDArray[Any]) -> npt.NDArray[Any]:
    """Convert rows `(n, 3072)`, with the red, green and blue plane, to images `(n, 32, 32, 3)`."""
    return np.ascontiguousarray(rows.reshape(-1, 3, 32, 32).transpose(0, 2, 3, 1))


def load_array_from_files(*files: str | os.PathLike[str]) -> npt.NDArray[Any]:
    """Load the arrays of several `.npy` files, and join them along their first axis."""
    return np.concatenate([np.load(file, allow_pickle=False) for file in files])


class _PickledType:
    """The stand-in for a pickled `numpy.dtype`, which accepts only numbers."""

    def __init__(self, code: str | bytes, *_: object) -> None:
        self.dtype = np.dtype(os.fsdecode(code))
        if self.dtype.kind not in "biuf":
            raise pickle.UnpicklingError("a CIFAR file has no arrays of objects or texts, but this one does")

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        self.dtype = self.dtype.newbyteorder(state[1])


class _PickledArray:
    """The stand-in for a pickled array. NumPy's own classes would let a file forge pointers to objects."""

    def __init__(self, *_: object) -> None:
        self.array: npt.NDArray[Any] = np.empty(0)

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        *_, shape, kind, is_fortran, content = state
        self.array = (
            np.frombuffer(content, kind.dtype).reshape(shape, order="F" if is_fortran else "C").copy()
        )


class _PickledBuffer(_PickledArray):
    """The stand-in for an array in pickle's protocol 5."""

    def __init__(self, content: bytes, kind: _PickledType, shape: tuple[int, ...], order: str) -> None:
        self.__setstate__((shape, kind, order == "F", content))


def _as_bytes(text: str, _: str) -> bytes:
    """Decode bytes that Python 3 has written with protocol 2 or lower."""
    return text.encode("latin1")


class _ArrayUnpickler(pickle.Unpickler):
    """An unpickler that loads arrays of numbers and plain containers, and rejects any other class."""

    # the names that pickled arrays refer to, in files written by Python 2, by NumPy 1 and by NumPy 2
    _STAND_INS: ClassVar[dict[tuple[str, str], object]] = {
        ("numpy", "dtype"): _PickledType,
        ("numpy", "ndarray"): _PickledArray,
        ("numpy.core.multiarray", "_reconstruct"): _PickledArray,
        ("numpy._core.multiarray", "_reconstruct"): _PickledArray,
        ("numpy.core.numeric", "_frombuffer"): _PickledBuffer,
        ("numpy._core.numeric", "_frombuffer"): _PickledBuffer,
        ("_codecs", "encode"): _as_bytes,
    }

    def find_class(self, module_name: str, global_name: str, /) -> Any:
        """Resolve a name in a pickle. Raise UnpicklingError unless NumPy arrays need that name."""
        if (module_name, global_name) not in self._STAND_INS:
            raise pickle.UnpicklingError(
                f"a CIFAR file contains arrays and lists only, but this one contains "
                f"{module_name}.{global_name}"
            )
        return self._STAND_INS[module_name, global_name]
