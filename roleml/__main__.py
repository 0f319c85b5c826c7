"""The command line as `python -m roleml`, for when the `roleml` script is not on the path."""

from __future__ import annotations

import sys

from roleml.cli.main import run_as_program

if __name__ == "__main__":
    sys.exit(run_as_program())
