"""Images as arrays of floats, whatever their format. Needs the extra `images` (Pillow)."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.progress import ScanProgress
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Quoting, blocks
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import some
from roleml.library.data.common.workers import Job, Workers
from roleml.shared.paths import is_dir

try:
    from PIL import ExifTags, Image, ImageOps

    from roleml.library.data.image_files.image_decoding import (
        HighDepthImage,
        Picture,
        UnreadableError,
        decode,
        with_bit_depth,
    )
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("Pillow reads the images: install the extra 'images'") from error


logger = logging.getLogger("roleml.images")

KEPT_BYTES = 256 << 20
#: the share of red, green and blue in grey, as in Pillow (ITU-R 601-2)
_LUMA = np.array([[0.299], [0.587], [0.114]], np.float32)


class _Checked(NamedTuple):
    """A file's resized pixels, or a short and a full reason why it is unreadable."""

    pixels: Array | None
    has_more_pages: bool = False
    reason: str = ""
    cause: str = ""


class ImageFiles:
    """Image files that are read as they are needed."""

    def __init__(self, files: Sequence[Path], options: ReadOptions) -> None:
        """Remember the image files, and the options for their size and colour. No file is read yet."""
        self._files = files
        self._options = options
        self._cached: dict[int, Array] = {}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore pickled files. Up to a1609ed9, the cache has the name `_kept`."""
        vars(self).update({"_cached" if name == "_kept" else name: value for name, value in state.items()})

    def __call__(self, indices: Array) -> Array:
        """Return the images with these indices as one float32 array `(n, channels, size, size)`."""
        return np.stack(
            [_as_floats(self._resized_pixels(index), self._options) for index in indices.tolist()]
        )

    def check(self, source: Source) -> None:
        """Decode each image once, mark the unreadable ones as left out in `source`, and add warnings there.

        With the option `keep`, this also caches up to 256 MB of resized images.

        Raises:
            ValueError: all files are damaged, or the values of black and white are unknown.
        """
        damaged = []
        multi_page_files = []
        brightest = 0.0
        free_bytes = KEPT_BYTES if self._options.keep else 0
        for index, (pixels, has_more_pages, reason, cause) in enumerate(self._check_all()):
            file = self._files[index]
            if pixels is None:
                damaged.append(f"{file} ({reason})")
                logger.info("%s was skipped: %s", file, cause)
                source.parts[index] = LEFT_OUT
                continue
            if has_more_pages:
                multi_page_files.append(file)
            if pixels.dtype != np.uint8:
                brightest = max(brightest, pixels.max())
            free_bytes = free_bytes - pixels.nbytes
            if free_bytes >= 0:
                self._cached[index] = pixels
        if len(damaged) == len(self._files):
            raise ValueError(f"none of the images can be read: {some(damaged, 3)}")
        if damaged:
            text = f"{len(damaged):,} of {len(self._files):,} images were skipped"
            source.warnings.append(Quoting.of(text, some(damaged, 20)))
        if multi_page_files:
            warning = Quoting(f"only the first page is read from {some(multi_page_files, 3)}")
            warning.unquoted = "only the first page is read from some images"
            source.warnings.append(warning)
        if 0 < brightest < 0.07:
            source.warnings.append(
                "the images with more than 8 bits are nearly black; if they use 12 of 16 bits, write "
                "'pixel_range: [0, 4095]'"
            )

    def _check_all(self) -> Iterator[_Checked]:
        """Decode all files in order, with any `loader_workers`, and log the progress."""
        progress = ScanProgress(len(self._files), "images")
        index_blocks = blocks(np.arange(len(self._files)), 32)
        results: Iterator[list[_Checked]] = map(self._check_block, index_blocks)
        if self._options.loader_workers:
            jobs = [Job(block, "images") for block in index_blocks]
            results = Workers(self._options.loader_workers).map(self._check_block, jobs)
        for block in results:
            progress.add(len(block))
            yield from block

    def _check_block(self, indices: Array) -> list[_Checked]:
        return [self._check_file(self._files[index]) for index in indices]

    def _check_file(self, file: Path) -> _Checked:
        try:
            image, has_more_pages = self._decode(file)
        except UnreadableError as error:
            return _Checked(None, reason=str(error), cause=str(error.__cause__ or error))
        return _Checked(_crop_and_resize(image, self._options, file), has_more_pages)

    def _resized_pixels(self, index: int) -> Array:
        """Return one resized image, from the cache or from its file.

        Raise ValueError if it is unreadable.
        """
        if index in self._cached:
            return self._cached[index]
        file = self._files[index]
        try:
            image, _ = self._decode(file)
        except UnreadableError as error:
            raise ValueError(f"the image {file} cannot be read: {error}") from error
        return _crop_and_resize(image, self._options, file)

    def _decode(self, file: Path) -> tuple[Picture, bool]:
        """Decode an image file. Return the image, and True if the file has further pages."""
        return decode(file, "L" if self._options.grey else "RGB", self._options.size)


def is_image(file: Path) -> bool:
    """Tell by its suffix whether Pillow reads a file."""
    return file.suffix.lower() in Image.registered_extensions()


def as_pixels(image: Image.Image, options: ReadOptions) -> Array:
    """Crop and resize a Pillow image to a float32 array `(channels, size, size)`."""
    return _as_floats(_crop_and_resize(with_bit_depth(image), options, "an image"), options)


def images_for_prediction(given: Any, options: ReadOptions, others: Collection[str]) -> Array | None:
    """Convert one or several image paths or Pillow images to a batch `(n, channels, size, size)`.

    Return None if `given` is another kind of data.

    `others` are the suffixes of files that are not images.

    Raises:
        ValueError: there are no images, or the path is a folder of them, which has no evident order.
    """
    if isinstance(given, str | os.PathLike | Image.Image):
        given = [given]
    if not isinstance(given, list | tuple) and getattr(given, "ndim", 0) != 1:
        return None
    images = list(given)
    if not images:
        raise ValueError("the list of images is empty")
    if all(isinstance(entry, Image.Image) for entry in images):
        return np.stack([as_pixels(_upright(entry), options) for entry in images])
    if not all(isinstance(entry, str | os.PathLike) for entry in images):
        return None
    files = list(map(Path, images))
    if is_dir(files[0]):
        inner = [entry for entry in files[0].iterdir() if not entry.name.startswith(".")]
        if any(map(is_image, inner)) and not any(is_dir(f) or f.suffix.lower() in others for f in inner):
            raise ValueError(f"{files[0]} is a folder; pass its files, as in sorted(glob('{files[0]}/*'))")
        return None
    if files[0].suffix.lower() in others:
        return None
    return ImageFiles(files, options)(np.arange(len(files)))


def _upright(image: Image.Image) -> Image.Image:
    """Return the image rotated as its EXIF orientation says, or the image itself if it needs no rotation."""
    is_turned = image.getexif().get(ExifTags.Base.Orientation, 1) != 1
    # a copy loses the tags of a TIFF file
    if is_turned:
        return ImageOps.exif_transpose(image)
    return image


def _as_floats(pixels: Array, options: ReadOptions) -> Array:
    """Convert uint8 pixels, or floats in [0, 1], to floats from 0 to the `white_level` of the options."""
    if pixels.dtype == np.uint8:
        return np.asarray(pixels / np.float32(255 / options.white_level))
    return pixels * options.white_level


def _crop_and_resize(image: Picture, options: ReadOptions, name: object) -> Array:
    """Resize the central square of an image to `(channels, size, size)`, with transparent areas white.

    The result is uint8, or floating-point in [0, 1] if the image has more than 8 bits. `name` is for
    errors.
    """
    size = (options.size, options.size)
    if isinstance(image, HighDepthImage):
        black, white = options.pixel_range or _black_and_white_levels(image, name)
        shades = np.nan_to_num((image.values - black) / (white - black)).clip(0, 1)
        shades = shades * image.opacity + np.float32(1 - image.opacity)
        if options.grey and shades.shape[2] == 3:
            shades = shades @ _LUMA
        squares = [ImageOps.fit(Image.fromarray(channel), size) for channel in np.moveaxis(shades, 2, 0)]
        if not options.grey:
            squares *= 3 // len(squares)  # a grey image gets three equal channels
        return np.array(squares).clip(0, 1)
    if image.has_transparency_data:
        image = Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA"))
    elif image.mode == "LAB":  # Pillow cannot make it grey directly
        image = image.convert("RGB")
    mode = "L" if options.grey else "RGB"
    pixels = np.asarray(ImageOps.fit(image.convert(mode), size), np.uint8)
    return np.moveaxis(np.atleast_3d(pixels), 2, 0)


def _black_and_white_levels(image: HighDepthImage, name: object) -> tuple[float, float]:
    """Return the pixel values that mean black and white in the image's format, such as `(0, 65535)`.

    Raise ValueError, naming the image as `name`, if the format has no usual range or the pixels exceed it.
    """
    finite = image.values[np.isfinite(image.values)]
    low = finite.min(initial=0)
    high = finite.max(initial=0)
    if low < -0.01 or high > 1.01 * image.white or image.white >= 2**16:
        ends = f"[{np.floor(low):.0f}, {np.ceil(high):.0f}]"
        raise ValueError(
            f"{name} has {image.kind} from {low:.7g} to {high:.7g}, and its format does not define black and "
            f"white; write both for all images, as in 'pixel_range: {ends}'"
        )
    if image.inverted:
        return (image.white, 0)
    return (0, image.white)
