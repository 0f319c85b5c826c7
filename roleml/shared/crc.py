"""The fastest CRC-32 of this machine, for chunks and checkpoints."""

from __future__ import annotations

try:
    from zlib_ng.zlib_ng import crc32
except ImportError:  # not every machine has it; the checksums are the same, and take longer
    from zlib import crc32

__all__ = ["crc32"]
