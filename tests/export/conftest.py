from __future__ import annotations

from tests.federated.conftest import in_own_folder  # noqa: F401
