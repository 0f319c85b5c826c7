"""Run all examples on both brokers, and print the results: `make examples`.

On the embedded broker, all actors of an example share a process. On RabbitMQ, each one has its own. The
RabbitMQ is that of `--broker` or ROLEML_BROKER. Without them, a private one is started.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

__all__ = ["ACCURACY", "EXAMPLES", "Example", "main"]

EXAMPLES_FOLDER = Path(__file__).resolve().parents[1]

#: the accuracy that each algorithm reaches on the test images with its documented number of rounds
ACCURACY = 0.93


@dataclass(frozen=True)
class Example:
    """A configuration below `examples/`, and a short command for tests."""

    config: str
    short: str
    accuracy: float = ACCURACY

    @property
    def path(self) -> Path:
        return EXAMPLES_FOLDER / self.config

    @property
    def name(self) -> str:
        variant = self.path.stem.removeprefix("config").lstrip("-")
        return f"{self.path.parent.name} {variant}".rstrip()


EXAMPLES = [
    Example("fedavg/config.yaml", "start --num_rounds 2 --select_ratio 0.5"),
    Example("fedavg/config-weighted.yaml", "start --num_rounds 2 --select_ratio 0.5"),
    Example("fedavg/config-registration.yaml", "wait"),
    Example("gossip/config.yaml", "start --num_rounds 3"),
    Example("etree/config.yaml", "start --num_rounds 1"),
    Example("adpsgd/config.yaml", "start --num_rounds 2"),
    Example("adpsgd/config-v1.yaml", "start --num_rounds 2"),
    Example("allreduce/config.yaml", "start --num_rounds 3"),
    Example("fedbuff/config.yaml", "start --num_steps 3"),
    Example("drift/config.yaml", "start --num_rounds 1"),
    Example("vertical/config.yaml", "call owner train epochs=1"),
    Example("split/config.yaml", "start --num_rounds 1"),
    Example("moving/config.yaml", "start --num_rounds 4 --move_after 0"),
]
#: This needs a pre-trained model, which is downloaded from Hugging Face. The test uses a tiny one.
FINE_TUNING = Example("lora/config.yaml", "call coordinator run num_rounds=1", accuracy=0.65)


def run(example: Example, *options: str) -> dict[str, Any]:
    """Run an example, and return the outcome of `roleml simulate --json`."""
    command = [sys.executable, "-m", "roleml", "simulate", str(example.path), "--json", *options]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
    outcome: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return outcome


@contextlib.contextmanager
def rabbitmq(url: str | None) -> Iterator[str]:
    """Yield the URL of a RabbitMQ."""
    if url is not None:
        yield url
        return
    sys.path.insert(0, str(EXAMPLES_FOLDER.parent))
    from tests.broker.node import Node

    with Node() as node:
        yield node.url()


def accuracy_of(outcome: dict[str, Any]) -> float:
    result = outcome["result"]
    return float(result["test_accuracy"] if "test_accuracy" in result else result["accuracy"])


def row(example: Example, broker: str, outcome: dict[str, Any]) -> list[str]:
    result = outcome["result"]
    return [
        example.name,
        broker,
        str(outcome["roles"]),
        str(outcome["actors"]),
        # some results have the number of rounds, others only the round of the best model
        str(result["rounds"] if "rounds" in result else result["round"] + 1),
        f"{accuracy_of(outcome):.4f}",
        f"{outcome['seconds']:.1f}",
        f"{outcome['bytes_sent'] / 1e6:.1f}",
    ]


HEADER = ["example", "broker", "roles", "actors", "rounds", "accuracy", "seconds", "MB sent"]


def table(rows: Sequence[Sequence[str]]) -> str:
    """Return the rows with the header as a Markdown table."""
    widths = [max(len(line[i]) for line in [HEADER, *rows]) for i in range(len(HEADER))]

    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)) + " |"

    return "\n".join([line(HEADER), line(["-" * width for width in widths]), *map(line, rows)])


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the examples. Return 1 if one does not reach its accuracy."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("names", nargs="*", metavar="EXAMPLE", help="only these, such as gossip")
    parser.add_argument("--broker", metavar="URL", default=os.environ.get("ROLEML_BROKER"))
    parser.add_argument("--embedded-only", action="store_true", help="without RabbitMQ")
    options = parser.parse_args(arguments)
    os.environ.pop("ROLEML_BROKER", None)
    known = [*EXAMPLES, FINE_TUNING]
    chosen = [each for each in known if not options.names or each.name.split()[0] in options.names]
    rows: list[list[str]] = []
    low: list[str] = []
    with contextlib.ExitStack() as stack:
        ways = [("embedded", [])]
        if not options.embedded_only:
            url = stack.enter_context(rabbitmq(options.broker))
            ways.append(("RabbitMQ", ["--broker", url, "--processes"]))
        for example in chosen:
            for broker, how in ways:
                print(f"{example.name}, {broker} ...", file=sys.stderr, flush=True)
                outcome = run(example, *how)
                rows.append(row(example, broker, outcome))
                if accuracy_of(outcome) < example.accuracy:
                    low.append(f"below an accuracy of {example.accuracy}: {example.name} on {broker}")
    print(table(rows))
    if low:
        print("\n".join(low), file=sys.stderr)
    return 1 if low else 0


if __name__ == "__main__":
    sys.exit(main())
