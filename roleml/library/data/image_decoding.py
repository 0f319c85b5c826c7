"""The values in image files, also where Pillow drops bits or mistakes their type."""

from __future__ import annotations

import re
import struct
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image, ImageOps, TiffImagePlugin, UnidentifiedImageError

from roleml.library.data.sources import Array

__all__ = ["Deep", "Picture", "UnreadableError", "decode", "picture_of"]

#: the errors of Pillow's decoders for damaged files
_DAMAGED = (OSError, SyntaxError, ValueError, EOFError, IndexError, struct.error)
#: tags of TIFF 6.0
_BITS = 258
_COMPRESSION = 259
_PHOTOMETRIC = 262
_CHANNELS = 277
_PLANAR = 284
_FORMAT = 339
#: values of the tag for the sample format
_UNSIGNED = 1
_SIGNED = 2
_FLOAT = 3


class UnreadableError(ValueError):
    """An image file that cannot be used, with the reason in a few words."""


@dataclass
class Deep:
    """An image whose values are not those from 0 to 255."""

    #: float32 `(height, width, channels)`
    values: Array
    #: the type of the values in the file, for messages
    kind: str
    #: the largest value that the format allows, or 1 for floats
    white: float
    inverted: bool = False
    #: from 0 for a transparent pixel to 1, in a shape that fits `values`
    opacity: Array | float = 1.0


Picture = Image.Image | Deep


def decode(file: Path, mode: str, size: int) -> tuple[Picture, bool]:
    """Return the upright image in a file, and whether the file has further pages.

    Raises:
        UnreadableError: the file is missing or damaged, or Pillow cannot read its kind.
    """
    try:
        image, packing, pages = _load(file, mode, size)
        if not re.fullmatch(r"RGB[AX]?;16[BLN]", packing):
            return picture_of(image), pages
        # Pillow keeps the high bytes of colours, so the opposite byte order gives the low ones
        big = packing[-1] == "B" or (packing[-1] == "N" and sys.byteorder == "big")
        opposite_order = "L" if big else "B"
        low = _load(file, mode, size, packing[:-1] + opposite_order)[0]
    except UnreadableError:
        raise
    except Image.DecompressionBombError as error:
        raise UnreadableError("too many pixels for Pillow") from error
    except UnidentifiedImageError as error:
        raise UnreadableError(_kind_of_tiff(file) or "damaged") from error
    except _DAMAGED as error:
        raise UnreadableError("damaged" if file.exists() else "not found") from error
    values = np.asarray(image, np.float32) * 256 + np.asarray(low)
    if image.mode == "RGBA":
        opacity = values[..., 3:] / 65535
    else:
        opacity = _opacity(image, values)
    return Deep(values[..., :3], "integers of 16 bits", 65535, opacity=opacity), pages


def picture_of(image: Image.Image) -> Picture:
    """Return an image of 8 unsigned bits as it is, and any other with the meaning of its values."""
    tags = getattr(image, "tag_v2", {})
    bits = tags.get(_BITS, (16,))[0]
    signed = tags.get(_FORMAT, (_UNSIGNED,))[0] == _SIGNED
    if not signed and not image.mode.startswith(("I", "F")):
        return image
    values: Array = np.atleast_3d(np.asarray(image))
    if tags and image.mode in ("L", "I") and bits == 8 * values.itemsize:
        values = values.view(f"{'i' if signed else 'u'}{values.itemsize}")
    kind = f"integers of {bits} bits"
    white = 2 ** (bits - signed) - 1
    if image.mode == "F":
        kind = "floats"
        white = 1
    return Deep(values.astype(np.float32), kind, white, tags.get(_PHOTOMETRIC) == 0, _opacity(image, values))


def _load(file: Path, mode: str, size: int, packing: str = "") -> tuple[Image.Image, str, bool]:
    """Return an image, the way its pixels are packed (Pillow's raw mode), and whether it has more pages."""
    with file.open("rb") as opened:
        image: Any = Image.open(opened)
        if image.format == "TIFF" and _is_misread(image.tag_v2):
            raise UnreadableError(_kind_of_tiff(file))
        image.draft(mode, (size, size))  # large JPEG files are read several times faster
        if packing and image.format == "PNG":
            image.tile = [tile._replace(args=packing) for tile in image.tile]
        elif packing:
            image.tile = [tile._replace(args=(packing, *tile.args[1:])) for tile in image.tile]
        elif image.format in ("PNG", "TIFF") and image.tile:
            if image.format == "PNG":
                packing = image.tile[0].args
            else:
                packing = image.tile[0].args[0]
        pages = image.format == "TIFF" and image.is_animated
        image.load()
        with suppress(SyntaxError, struct.error):  # the pixels do not depend on damaged EXIF data
            ImageOps.exif_transpose(image, in_place=True)
    brightest = {"L;2": 3, "L;4": 15}.get(packing)
    if brightest and 0 < image.info.get("transparency", 0) <= brightest:
        image.info["transparency"] *= 255 // brightest  # Pillow scales only the pixels
    return image, packing, pages


def _opacity(image: Image.Image, values: Array) -> Array | float:
    if "transparency" not in image.info:
        return 1.0
    return np.asarray((values != image.info["transparency"]).any(axis=2, keepdims=True))


def _is_misread(tags: Any) -> bool:
    """Tell whether Pillow returns wrong values for a TIFF file, without an error."""
    deep = tags.get(_BITS, (1,))[0] > 8
    packed = tags.get(_COMPRESSION, 1) != 1
    planes = tags.get(_PLANAR) == 2 and tags.get(_CHANNELS, 1) > 1
    swapped = tags.prefix == b"MM" and tags.get(_FORMAT, (_UNSIGNED,))[0] != _UNSIGNED
    if packed:
        return bool(deep and swapped)
    return bool(deep and planes)


def _kind_of_tiff(file: Path) -> str | None:
    """Return why a file cannot be read, if it is a TIFF file with intact tags."""
    with file.open("rb") as opened, suppress(*_DAMAGED):
        tags = TiffImagePlugin.ImageFileDirectory_v2(opened.read(8))
        if not 0 < (tags.next or 0) < file.stat().st_size:
            return None
        opened.seek(tags.next or 0)
        tags.load(opened)
        if _BITS in tags:
            if tags.get(_FORMAT, (_UNSIGNED,))[0] == _FLOAT:
                numbers = "floats"
            else:
                numbers = "integers"
            return (
                f"Pillow cannot read this TIFF of {tags.get(_CHANNELS, 1)} x {tags[_BITS][0]}-bit {numbers}; "
                "save it as PNG, or pass arrays"
            )
    return None
