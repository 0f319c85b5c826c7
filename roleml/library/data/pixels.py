"""Images as arrays from 0 to 1, whatever their format. Needs the extra `images` (Pillow)."""

from __future__ import annotations

import logging
import struct
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import LEFT_OUT, Array, Source, some
from roleml.shared.errors import noted

try:
    from PIL import Image, ImageOps
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("Pillow reads the images: install the extra 'images'") from error

__all__ = ["ImageFiles", "as_pixels", "is_image"]

logger = logging.getLogger("roleml.images")

KEPT_BYTES = 256 << 20
#: the errors of Pillow's decoders for damaged files
_DAMAGED = (
    OSError,
    SyntaxError,
    ValueError,
    EOFError,
    IndexError,
    struct.error,
    Image.DecompressionBombError,
)
_TIFF_BITS, _TIFF_PHOTOMETRIC, _TIFF_FORMAT = 258, 262, 339


class ImageFiles:
    """Image files that are read as they are needed."""

    def __init__(self, files: Sequence[Path], options: ReadOptions) -> None:
        self._files, self._options = files, options
        self._kept: dict[int, Array] = {}

    def __call__(self, indices: Array) -> Array:
        return np.stack([_from_0_to_1(self._pixels(index)) for index in indices.tolist()])

    def check(self, source: Source) -> None:
        """Read each file once, and leave the damaged ones out of the source.

        Raises:
            ValueError: all files are damaged, or the values of black and white are unknown.
        """
        damaged, brightest, room = [], 0.0, KEPT_BYTES if self._options.keep else 0
        for index, file in enumerate(self._files):
            if index and index % 20_000 == 0:
                logger.info("checked %d of %d images", index, len(self._files))
            try:
                image = self._open(file)
            except _DAMAGED as error:
                damaged.append(f"{file} ({'damaged' if file.exists() else 'not found'})")
                logger.info("%s is left out: %s", file, error)
                source.parts[index] = LEFT_OUT
                continue
            pixels = _scaled(image, self._options, file)
            if pixels.dtype != np.uint8:
                brightest = max(brightest, pixels.max())
            if (room := room - pixels.nbytes) >= 0:
                self._kept[index] = pixels
        if len(damaged) == len(self._files):
            raise ValueError(f"none of the images can be read: {some(damaged, 3)}")
        if damaged:
            source.warnings.append(
                f"{len(damaged):,} of {len(self._files):,} images are left out: {some(damaged, 20)}"
            )
        if 0 < brightest < 0.07:
            source.warnings.append(
                "the images with more than 8 bits are nearly black; if they use 12 of 16 bits, write "
                "'pixel_range: [0, 4095]'"
            )

    def _pixels(self, index: int) -> Array:
        if index in self._kept:
            return self._kept[index]
        file = self._files[index]
        with noted(f"this is the image {file}"):
            return _scaled(self._open(file), self._options, file)

    def _open(self, file: Path) -> Image.Image:
        with file.open("rb") as opened:
            image = Image.open(opened)
            # large JPEG files are read several times faster
            image.draft("L" if self._options.grey else "RGB", (self._options.size,) * 2)
            image.load()
            ImageOps.exif_transpose(image, in_place=True)
        return image


def is_image(file: Path) -> bool:
    """Tell by its suffix whether Pillow reads a file."""
    return file.suffix.lower() in Image.registered_extensions()


def as_pixels(image: Image.Image, options: ReadOptions) -> Array:
    """Return an image as float32 `(channels, size, size)`."""
    return _from_0_to_1(_scaled(image, options, "an image"))


def _from_0_to_1(pixels: Array) -> Array:
    return pixels / np.float32(255) if pixels.dtype == np.uint8 else pixels


def _scaled(image: Image.Image, options: ReadOptions, name: object) -> Array:
    """Return the central square: as uint8, or from 0 to 1 if the image has more bits."""
    size = (options.size, options.size)
    if image.mode.startswith(("I", "F")):
        values = np.asarray(image, np.float32)
        black, white = options.pixel_range or _range_of(image, values, name)
        shades = np.nan_to_num((values - black) / (white - black)).clip(0, 1)
        if "transparency" in image.info:
            shades[values == image.info["transparency"]] = 1
        square = np.asarray(ImageOps.fit(Image.fromarray(shades), size)).clip(0, 1)
        return np.stack([square] * (1 if options.grey else 3))
    if image.has_transparency_data:
        image = Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA"))
    elif image.mode == "LAB":  # Pillow cannot make it grey directly
        image = image.convert("RGB")
    pixels = np.asarray(ImageOps.fit(image.convert("L" if options.grey else "RGB"), size), np.uint8)
    return np.moveaxis(np.atleast_3d(pixels), 2, 0)


def _range_of(image: Image.Image, values: Array, name: object) -> tuple[float, float]:
    """Return the values of black and white, as the format defines them."""
    tags = getattr(image, "tag_v2", {})
    bits, signed = tags.get(_TIFF_BITS, (16,))[0], tags.get(_TIFF_FORMAT, (1,))[0] == 2
    white = 1 if image.mode == "F" else 2 ** (bits - signed) - 1
    finite = values[np.isfinite(values)]
    low, high = finite.min(initial=0), finite.max(initial=0)
    if low < -0.01 or high > 1.01 * white or white >= 2**16:
        kind = "floats" if image.mode == "F" else f"integers of {bits} bits"
        raise ValueError(
            f"{name} has {kind} from {low:g} to {high:g}, and its format does not define black and white; "
            f"write both for all images, as in 'pixel_range: [{low:g}, {high:g}]'"
        )
    return (white, 0) if tags.get(_TIFF_PHOTOMETRIC) == 0 else (0, white)
