"""The faults of a history, and the seed that chooses them."""

from __future__ import annotations

import random
import re
from dataclasses import dataclass

ACTORS = ("a", "b", "c")
BROKER = "broker"
#: Consecutive seeds have the same fault of the broker, so that their histories can share one.
SEEDS_PER_BROKER = 10

#: the possible durations of each fault of an actor, in seconds
ACTOR_FAULTS = {
    "reset": (0,),  # all its connections break
    "reset-first": (0,),  # only its oldest connection breaks
    "reset-last": (0,),  # only its newest connection breaks
    "half-open": (25,),  # its connections break, and the broker learns of that late
    "cut": (2, 6),  # its connections break, and new ones fail
    "black-hole": (3, 8, 30),  # its connections stay open, and carry nothing
    "slow": (6, 14),  # its link carries 40 kB/s
    "kill": (0, 3),  # SIGKILL, and a new process after this time
    "stop": (0, 3),  # SIGTERM, and a new process after this time
    "freeze": (2, 6, 30),  # SIGSTOP
}
#: the same for the broker, or for one node of a cluster
BROKER_FAULTS = {"alarm": (8,), "restart": (0,), "crash": (0,)}
ENDING_FAULTS = ("kill", "stop")


@dataclass(frozen=True, order=True)
class Fault:
    """One fault. Its text has the form START+SECONDS:KIND:VICTIM, as in `2.5+3:cut:a`."""

    start_s: float
    seconds: float
    kind: str
    victim: str

    def __str__(self) -> str:
        return f"{self.start_s:g}+{self.seconds:g}:{self.kind}:{self.victim}"

    @staticmethod
    def parse(text: str) -> Fault:
        parts = re.fullmatch(r"([\d.]+)\+([\d.]+):([\w-]+):(\w+)", text)
        if parts is None:
            raise ValueError(f"{text!r} is not a fault; write START+SECONDS:KIND:VICTIM, as in 2+3:cut:a")
        start, seconds, kind, victim = parts.groups()
        kinds = BROKER_FAULTS if victim == BROKER else ACTOR_FAULTS
        if victim not in (*ACTORS, BROKER) or kind not in kinds:
            raise ValueError(f"{text!r} needs a victim of {[*ACTORS, BROKER]}, and a kind of {list(kinds)}")
        return Fault(float(start), float(seconds), kind, victim)


def faults_of(seed: int) -> list[Fault]:
    """Return two to six faults of actors within 15 s, and for some seeds one of the broker."""
    draw = random.Random(seed)
    kinds = draw.choices([*ACTOR_FAULTS, "cut", *ENDING_FAULTS], k=draw.randint(2, 6))
    victims = "aaabbc"  # so that several faults often hit one actor
    faults = [
        Fault(round(draw.uniform(3, 18), 1), draw.choice(ACTOR_FAULTS[kind]), kind, draw.choice(victims))
        for kind in kinds
    ]
    return sorted([*faults, *_broker_faults_of(seed // SEEDS_PER_BROKER)])


def restarts_of(seed: int) -> list[Fault]:
    """Return three to six restarts within 10 s, for actors that return with other code.

    A third of the seeds add a fault of a link, and some add one of the broker.
    """
    draw = random.Random(f"restarts {seed}")
    kinds = draw.choices(ENDING_FAULTS, k=draw.randint(3, 6))
    if draw.random() < 1 / 3:
        kinds.append(draw.choice(["reset", "reset-first", "reset-last", "cut"]))
    faults = [
        Fault(round(draw.uniform(1, 11), 1), draw.choice(ACTOR_FAULTS[kind]), kind, draw.choice("aabbc"))
        for kind in kinds
    ]
    return sorted([*faults, *_broker_faults_of(seed // SEEDS_PER_BROKER)])


def _broker_faults_of(batch: int) -> list[Fault]:
    """Return a fault for every second batch. The kinds take turns."""
    if batch % 2 == 0:
        return []
    kind = list(BROKER_FAULTS)[batch // 2 % len(BROKER_FAULTS)]
    draw = random.Random(f"broker {batch}")
    return [Fault(round(draw.uniform(3, 12), 1), draw.choice(BROKER_FAULTS[kind]), kind, BROKER)]
