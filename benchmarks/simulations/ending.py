"""The share of a simulation's CPU time that its ending takes: the looks for work, and the verdict."""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from pathlib import Path
from unittest.mock import patch

from roleml.core.ending import Verdict
from roleml.shared.yaml_files import save_yaml
from roleml.simulation import Experiment, run
from roleml.simulation.main_process.all_hosts import Hosts


def ending_share(clients: int, rounds: int, *, separate_actors: bool) -> float:
    """Train on digits with all clients in each round, and return the ending's share of the CPU time."""
    end_run = Hosts.end_run
    ending_s = []

    def timed(hosts: Hosts) -> Verdict:
        began_s = time.process_time()
        verdict = end_run(hosts)
        ending_s.append(time.process_time() - began_s)
        return verdict

    training = {"model": "mlp", "data": "digits", "clients": clients, "rounds": rounds}
    save_yaml(Path("run.yaml"), {"federated": training, "experiment": {"separate_actors": separate_actors}})
    experiment = Experiment.load("run.yaml").quieter()
    began_s = time.process_time()
    with patch.object(Hosts, "end_run", timed):
        run(experiment)
    return sum(ending_s) / (time.process_time() - began_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--turns", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        for name, separate_actors in {"a group trainer": False, "separate actors": True}.items():
            shares = [
                ending_share(options.clients, options.rounds, separate_actors=separate_actors)
                for _ in range(options.turns)
            ]
            print(f"{name}: {statistics.median(shares):.2%} (at most {max(shares):.2%})")


if __name__ == "__main__":
    main()
