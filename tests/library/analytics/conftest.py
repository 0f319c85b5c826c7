from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.library.analytics.clinics import Clinics


@pytest.fixture
def clinics() -> Iterator[Callable[..., Clinics]]:
    """Return a function that starts a server and its clients, each time on a new broker."""
    started: list[Clinics] = []

    def start(*args: Any, **options: Any) -> Clinics:
        started.append(Clinics(*args, **options))
        return started[-1]

    yield start
    for each in started:
        each.actors.stop()
