"""The origin of the code in a frame: the application, RoleML or Python."""

from __future__ import annotations

import sys
from types import FrameType

_RUNTIME = sys.stdlib_module_names | {"roleml", "gevent"}


def package_of(frame: FrameType) -> str:
    """Return the top-level name of the module whose code a frame runs."""
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def is_application(frame: FrameType) -> bool:
    """Tell whether a frame belongs neither to Python nor to RoleML."""
    return package_of(frame) not in _RUNTIME
