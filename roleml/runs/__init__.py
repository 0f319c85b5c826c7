"""Runs: their folders, settings and state, their reports and comparisons. This package starts no actors.

- `reading/reader.py` reads a run's folder once, and returns the value that `reading/result.py` defines.
  `result_lines.py` and `report/` format it.
- `account/stored.py` reads a stored run's bytes and seconds.
- `config_reader.py` reads a configuration, also for the hub, and imports nothing that the run names.
- `code_collector.py` finds a run's own code: `code_names.py` knows which texts name it, and
  `module_search.py` where it lies.
- `resuming.py` compares the settings of a resumed run, and `saved_progress.py` finds its progress.
  `earlier_files.py` keeps the earlier model meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily
from roleml.runs.compare import compare

if TYPE_CHECKING:
    from roleml.runs.compare.comparison import Comparison
    from roleml.runs.run import Run

__all__ = ["Comparison", "Run", "compare"]

# `roleml --help` imports this package, and must start quickly.
export_lazily(__name__, {"Comparison": "roleml.runs.compare.comparison", "Run": "roleml.runs.run"})
