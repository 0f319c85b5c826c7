"""The poor links of `deployed.py`, each with the run that is timed on it."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass

from tests.faults.proxy import Proxy

WEIGHT_BYTES = 4


@dataclass(frozen=True)
class Link:
    """A site's connection to its server. A run that takes longer than `timeout_s` is stopped."""

    #: the number of the model's float32 weights
    size: int
    rounds: int
    timeout_s: float = 240
    #: the rate in each direction, which all connections of the site share
    kbit_s: float | None = None
    round_trip_s: float = 0
    #: all connections are reset each time that the site has downloaded this many bytes
    reset_after_bytes: int | None = None


LINKS = {
    "distant": Link(size=10, rounds=3, round_trip_s=0.6),
    "breaking": Link(size=500_000, rounds=2, kbit_s=8000, reset_after_bytes=1_500_000),
    "slow": Link(size=500_000, rounds=2, kbit_s=256, timeout_s=480),
}


class Relay(ExitStack):
    """A TCP proxy on loopback that behaves like a link. A context manager."""

    def __init__(self, link: Link) -> None:
        super().__init__()
        self.link = link

    def open(self, server_port: int) -> int:
        """Start to forward connections to a server, and return the port for the site."""
        self.proxy = self.enter_context(Proxy(server_port, small_buffers=True))
        self.proxy.round_trip_s = self.link.round_trip_s
        self.proxy.down.reset_after_bytes = self.link.reset_after_bytes
        if self.link.kbit_s is not None:
            self.proxy.up.bytes_per_s = self.proxy.down.bytes_per_s = self.link.kbit_s * 1000 / 8
        return self.proxy.port

    def reset_counts(self) -> None:
        """Count the bytes from zero, also those until the next reset."""
        for direction in (self.proxy.up, self.proxy.down):
            direction.nbytes = direction.bytes_since_reset = 0

    def require_whole_models(self) -> None:
        """Fail if a system has saved traffic, so that it has done less work than the others."""
        least_bytes = self.link.rounds * self.link.size * WEIGHT_BYTES
        if min(self.proxy.up.nbytes, self.proxy.down.nbytes) < least_bytes:
            raise RuntimeError(f"the link carried less than {least_bytes} bytes: {self.describe_traffic()}")

    def describe_traffic(self) -> str:
        return f"{self.proxy.down.nbytes / 1e6:.2f} MB down, {self.proxy.up.nbytes / 1e6:.2f} MB up"
