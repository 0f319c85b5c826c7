"""The benchmarks. Start them in the repository's root, as in `python -m benchmarks.messaging.broker`.

Opacus installs a package of the same name. It hides this one from a process that starts in another folder.
"""

from __future__ import annotations

from pathlib import Path

#: the root of the repository
ROOT = Path(__file__).resolve().parents[1]
