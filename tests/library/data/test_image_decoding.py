"""The kinds of PNG and TIFF that Pillow cannot write, made byte by byte."""

from __future__ import annotations

import struct
import zlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from roleml.library.data.data import read

SHADES = np.arange(16).reshape(4, 4, 1) / 15
COLOURS = np.dstack([SHADES, SHADES.transpose(1, 0, 2), 1 - SHADES])


def png(rows: Any, bits: int, colour_type: int, **chunks: bytes) -> bytes:
    """Return a PNG file of 4 x 4 pixels from its packed rows."""
    header = struct.pack(">IIBBBBB", 4, 4, bits, colour_type, 0, 0, 0)
    pixels = zlib.compress(b"".join(b"\0" + row.tobytes() for row in rows))
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(body))
        + name.encode()
        + body
        + struct.pack(">I", zlib.crc32(name.encode() + body))
        for name, body in {"IHDR": header, **chunks, "IDAT": pixels, "IEND": b""}.items()
    )


def tiff(values: Any, *, packed: bool = False, planar: int = 1) -> bytes:
    """Return a TIFF file of 4 x 4 pixels, with the type and the byte order of an array."""
    order, channels = ">" if values.dtype.byteorder == ">" else "<", values.shape[2]
    body = zlib.compress(values.tobytes()) if packed else values.tobytes()
    tags = {
        256: 4,
        257: 4,
        258: 8 * values.itemsize,
        259: 8 if packed else 1,
        262: 1 + (channels > 1),
        273: 8,
    }
    tags |= {277: channels, 278: 4, 279: len(body), 284: planar, 339: " uif".index(values.dtype.kind)}
    entries = b"".join(struct.pack(f"{order}HHIHH", tag, 3, 1, value, 0) for tag, value in tags.items())
    begin = (b"MM" if order == ">" else b"II") + struct.pack(f"{order}HI", 42, 8 + len(body))
    return begin + body + struct.pack(f"{order}H", len(tags)) + entries + bytes(4)


def whole(shades: Any, white: int, dtype: str) -> Any:
    return np.round(shades * white).astype(dtype)


def white_at_1(shades: Any) -> Any:
    return np.where(SHADES[0, 1] == SHADES, 1, shades)


def folder(root: Path, content: bytes) -> Path:
    for name in ("cat", "dog"):
        (root / name).mkdir()
        (root / name / ("0.png" if b"PNG" in content[:4] else "0.tif")).write_bytes(content)
    return root


DEEP = whole(COLOURS, 65535, ">u2")
NIBBLES = np.array([[0x01, 0x23], [0x45, 0x67], [0x89, 0xAB], [0xCD, 0xEF]], np.uint8)
KINDS = {
    "colours of 16 bits": (png(DEEP, 16, 2), None, COLOURS),
    "12 of 16 bits": (png(whole(COLOURS, 4095, ">u2"), 16, 2), [0, 4095], COLOURS),
    "a transparent colour": (png(DEEP, 16, 2, tRNS=DEEP[0, 1].tobytes()), None, white_at_1(COLOURS)),
    "a transparent grey of 4 bits": (png(NIBBLES, 4, 0, tRNS=b"\0\1"), None, white_at_1(SHADES)),
    "alpha of 16 bits": (
        png(whole(np.dstack([COLOURS, SHADES]), 65535, ">u2"), 16, 6),
        None,
        COLOURS * SHADES + 1 - SHADES,
    ),
    "damaged EXIF": (png(NIBBLES, 4, 0, eXIf=b"garbage!"), None, SHADES),
    "TIFF, 12 of 16 bits": (tiff(whole(COLOURS, 4095, "<u2")), [0, 4095], COLOURS),
    "TIFF, compressed": (tiff(whole(COLOURS, 4095, "<u2"), packed=True), [0, 4095], COLOURS),
    "signed bytes": (tiff(whole(SHADES - 0.5, 240, "i1")), [-120, 120], SHADES),
    "32 bits without a sign": (tiff(whole(SHADES, 2**32 - 1, "<u4")), [0, 2**32], SHADES),
}


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_has_the_shades_that_its_format_defines(tmp_path: Path, kind: str) -> None:
    content, ends, expected = KINDS[kind]
    expected = np.broadcast_to(expected, (4, 4, 3))
    x = read(folder(tmp_path, content), size=4, pixel_range=ends).arrays("all")[0]
    assert x.dtype == np.float32
    np.testing.assert_allclose(np.moveaxis(x[0], 0, 2), expected, atol=1e-6)
    grey = read(tmp_path, size=4, pixel_range=ends, grey=True).arrays("all")[0]
    np.testing.assert_allclose(grey[0, 0], expected @ [0.299, 0.587, 0.114], atol=1e-6)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (tiff(SHADES), "TIFF of 1 x 64-bit floats"),
        (tiff(COLOURS.astype("<f4")), "TIFF of 3 x 32-bit floats"),
        (tiff(DEEP, planar=2), "TIFF of 3 x 16-bit integers"),
        (tiff(SHADES.astype(">f4"), packed=True), "TIFF of 1 x 32-bit floats"),
        (tiff(DEEP)[:40], "damaged"),
    ],
    ids=range(5),
)
@pytest.mark.filterwarnings("ignore:Corrupt EXIF")  # Pillow says so about a TIFF file that is cut off
def test_a_kind_that_pillow_cannot_read_is_named(tmp_path: Path, content: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=rf"cat/0\.tif \(.*{reason}"):
        read(folder(tmp_path, content))


def test_further_pages_and_dark_colours_are_reported(tmp_path: Path) -> None:
    page = Image.new("L", (4, 4))
    folder(tmp_path, png(whole(COLOURS, 4095, ">u2"), 16, 2))
    page.save(tmp_path / "cat" / "1.tif", save_all=True, append_images=[page])
    pages, dark = read(tmp_path).warnings
    assert pages == f"only the first page is read from {tmp_path}/cat/1.tif"
    assert "'pixel_range: [0, 4095]'" in dark


def test_arrays_of_16_bits_are_scaled_like_files() -> None:
    for white, ends in ((65535, None), (4095, [0, 4095])):
        x = read((whole(np.stack([SHADES] * 2), white, "u2"), [0, 1]), pixel_range=ends).arrays("all")[0]
        np.testing.assert_allclose(x[0], SHADES, atol=1e-6)
