"""The first code of a process with a virtual clock: `python -S start.py MODULE FUNCTION ARGUMENT ...`.

`threading` keeps the function `time.monotonic` that it finds at its import, and the files of installed
packages may import it while Python starts. So Python starts without them, and gets them here.
"""

from __future__ import annotations

import sys
import time


def main(module: str, function: str, *arguments: str) -> None:
    """Replace the clocks and the threads, and then call `function(world, *arguments)`."""
    sys.path.pop(0)  # the folder of this file, whose modules would hide those of the application
    now_s, real_s = [0.0], time.monotonic
    time.monotonic = lambda: now_s[0]

    import importlib
    import site

    site.main()

    from roleml.virtual.world import World

    world = World(now_s, real_s)
    getattr(importlib.import_module(module), function)(world, *arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
