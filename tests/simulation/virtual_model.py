"""A small model that also reports the work of the virtual clock."""

from __future__ import annotations

import gevent

from roleml.shared.waiting import is_clock_virtual
from tests.faults.resumable import Model


class CountingModel(Model):
    def test(self, data):
        turns = gevent.get_hub().loop.turns if is_clock_virtual() else 0
        return {**super().test(data), "turns": float(turns)}
