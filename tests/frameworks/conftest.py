from __future__ import annotations

import pytest

from tests.federated.conftest import in_own_folder  # noqa: F401  # a fixture


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "each_backend: a check of Keras that runs on JAX as well as on torch")
