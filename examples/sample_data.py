"""Run `examples/tools/sample_data.py`. Released manuals name this path, so it keeps working."""

from __future__ import annotations

import runpy
from pathlib import Path

if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "tools" / "sample_data.py"), run_name="__main__")
