"""A model and a peer that report the number of turns of the virtual clock."""

from __future__ import annotations

import time

import gevent

import roleml.essentials as rml
from roleml.library.peers.group import PeerGroup
from roleml.shared.waiting import is_clock_virtual
from tests.faults.resumable import Model


def turns():
    return float(gevent.get_hub().loop.turns if is_clock_virtual() else 0)


class CountingModel(Model):
    def test(self, data):
        return {**super().test(data), "turns": turns()}


class LatePeer(PeerGroup, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, late_s):
        super().__init__(quorum=2)
        self.late_s = late_s

    def run(self):
        with self.taking_part(None):
            time.sleep(self.late_s)
            self.barrier()
        self.metrics.log(1, turns=turns())
