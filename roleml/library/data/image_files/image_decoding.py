"""Decoding of image files, including those for which Pillow drops bits or mistakes the pixel type."""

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

from roleml.library.data.common.reader_tools import Array
from roleml.shared.paths import exists

#: the errors of Pillow's decoders for damaged files
_DECODER_ERRORS = (OSError, SyntaxError, ValueError, EOFError, IndexError, struct.error)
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
class HighDepthImage:
    """An image whose pixels are not unsigned 8-bit integers, such as a 16-bit or floating-point scan."""

    #: float32 `(height, width, channels)`
    values: Array
    #: the type of the values in the file, for messages
    kind: str
    #: the largest value that the format allows, or 1 for floats
    white: float
    inverted: bool = False
    #: from 0 for a transparent pixel to 1, in a shape that fits `values`
    opacity: Array | float = 1.0


Picture = Image.Image | HighDepthImage


def decode(file: Path, mode: str, size: int) -> tuple[Picture, bool]:
    """Decode an image file at its full bit depth, and rotate it as its EXIF data say.

    Return the image, and True if the file has further pages. `mode` ("L" or "RGB") and `size` in pixels
    are only hints that make JPEG decoding faster.

    Raises:
        UnreadableError: the file is missing or damaged, or Pillow cannot read its kind.
    """
    try:
        image, raw_mode, has_more_pages = _load_with_pillow(file, mode, size)
        if not re.fullmatch(r"RGB[AX]?;16[BLN]", raw_mode):
            return with_bit_depth(image), has_more_pages
        # Pillow keeps the high bytes of colours, so the opposite byte order gives the low ones
        is_big_endian = raw_mode[-1] == "B" or (raw_mode[-1] == "N" and sys.byteorder == "big")
        opposite_order = "L" if is_big_endian else "B"
        low_bytes = _load_with_pillow(file, mode, size, raw_mode[:-1] + opposite_order)[0]
    except UnreadableError:
        raise
    except Image.DecompressionBombError as error:
        raise UnreadableError("too many pixels for Pillow") from error
    except UnidentifiedImageError as error:
        raise UnreadableError(_unsupported_tiff_message(file) or "damaged") from error
    except _DECODER_ERRORS as error:
        raise UnreadableError("damaged" if exists(file) else "not found") from error
    values = np.asarray(image, np.float32) * 256 + np.asarray(low_bytes)
    if image.mode == "RGBA":
        opacity = values[..., 3:] / 65535
    else:
        opacity = _opacity(image, values)
    return HighDepthImage(values[..., :3], "integers of 16 bits", 65535, opacity=opacity), has_more_pages


def with_bit_depth(image: Image.Image) -> Picture:
    """Convert a Pillow image with signed, 16-bit, 32-bit or floating-point pixels to a `HighDepthImage`.

    Return an ordinary 8-bit image unchanged.
    """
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
    return HighDepthImage(
        values.astype(np.float32), kind, white, tags.get(_PHOTOMETRIC) == 0, _opacity(image, values)
    )


def _load_with_pillow(file: Path, mode: str, size: int, raw_mode: str = "") -> tuple[Image.Image, str, bool]:
    """Load an image file, and return the upright image, Pillow's raw mode, and True if it has more pages.

    `mode` and `size` are hints for faster JPEG decoding. `raw_mode`, such as "RGB;16L", overrides the byte
    layout that the file declares.
    """
    with file.open("rb") as stream:
        image: Any = Image.open(stream)
        if image.format == "TIFF" and _is_misread(image.tag_v2):
            raise UnreadableError(_unsupported_tiff_message(file))
        image.draft(mode, (size, size))  # large JPEG files are read several times faster
        if raw_mode and image.format == "PNG":
            image.tile = [tile._replace(args=raw_mode) for tile in image.tile]
        elif raw_mode:
            image.tile = [tile._replace(args=(raw_mode, *tile.args[1:])) for tile in image.tile]
        elif image.format in ("PNG", "TIFF") and image.tile:
            if image.format == "PNG":
                raw_mode = image.tile[0].args
            else:
                raw_mode = image.tile[0].args[0]
        has_more_pages = image.format == "TIFF" and image.is_animated
        image.load()
        with suppress(SyntaxError, struct.error):  # the pixels do not depend on damaged EXIF data
            ImageOps.exif_transpose(image, in_place=True)
    brightest = {"L;2": 3, "L;4": 15}.get(raw_mode)
    if brightest and 0 < image.info.get("transparency", 0) <= brightest:
        image.info["transparency"] *= 255 // brightest  # Pillow scales only the pixels
    return image, raw_mode, has_more_pages


def _opacity(image: Image.Image, values: Array) -> Array | float:
    """Return a mask that is False where the pixel `values` have the image's transparent colour.

    Return 1.0 if the image defines no such colour.
    """
    if "transparency" not in image.info:
        return 1.0
    return np.asarray((values != image.info["transparency"]).any(axis=2, keepdims=True))


def _is_misread(tags: Any) -> bool:
    """Return True if Pillow would silently decode wrong pixel values from a TIFF file with these tags."""
    has_over_8_bits = tags.get(_BITS, (1,))[0] > 8
    is_compressed = tags.get(_COMPRESSION, 1) != 1
    is_planar = tags.get(_PLANAR) == 2 and tags.get(_CHANNELS, 1) > 1
    is_byte_swapped = tags.prefix == b"MM" and tags.get(_FORMAT, (_UNSIGNED,))[0] != _UNSIGNED
    if is_compressed:
        return bool(has_over_8_bits and is_byte_swapped)
    return bool(has_over_8_bits and is_planar)


def _unsupported_tiff_message(file: Path) -> str | None:
    """Return an error message that names the pixel format of a TIFF file which Pillow cannot read.

    Return None if the file is not a TIFF file with intact tags.
    """
    with file.open("rb") as stream, suppress(*_DECODER_ERRORS):
        tags = TiffImagePlugin.ImageFileDirectory_v2(stream.read(8))
        if not 0 < (tags.next or 0) < file.stat().st_size:
            return None
        stream.seek(tags.next or 0)
        tags.load(stream)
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
