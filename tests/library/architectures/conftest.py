from __future__ import annotations

from tests.federated.conftest import in_own_folder

__all__ = ["in_own_folder"]
