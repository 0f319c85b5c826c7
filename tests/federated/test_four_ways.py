"""Varied modules, each trained by a plain loop, by separate actors, by the group trainer and in a stack.

Group trainers run in this process, and in two workers. The loop takes from RoleML only the samples of each
client, and the seed of each epoch.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import torch
from torch.utils.data import TensorDataset

from roleml import federated
from roleml.core.actor import rng_state
from roleml.core.builders.errors import ConfigError
from roleml.core.logs import logged_warnings
from roleml.federated import overview
from roleml.library.models.torch import training_steps
from roleml.library.trainers.local_training import LocalTrainer
from roleml.simulation.groups import lending
from tests.federated.varied_modules import CLASSES, EXAMPLES, FEATURES, WORDS, Example
from tests.programs import ROOT

pytestmark = [
    pytest.mark.one_try("code"),
    pytest.mark.filterwarnings("ignore:`torch.nn.utils.weight_norm` is deprecated"),
]

CLIENTS, ROUNDS, EPOCHS, BATCH, LR, SAMPLES = 3, 2, 2, 8, 0.1, 66
#: examples with hooks, closures, state or random numbers, which a worker could lose
HARD_FOR_WORKERS = ["lambda", "parameter hook", "counter in an attribute", "dropout", "loss with a buffer"]


def samples_for(example: Example) -> tuple[torch.Tensor, torch.Tensor]:
    generator = torch.Generator().manual_seed(1)
    if example.reads_words:
        words = torch.randint(WORDS, (SAMPLES, FEATURES), generator=generator)
        return words, words[:, 0] % CLASSES
    numbers = torch.randn(SAMPLES, FEATURES, generator=generator)
    return numbers, numbers[:, :CLASSES].argmax(dim=1)


def plain_loop(example: Example, shares: list[Any], tested: Any) -> dict[str, torch.Tensor]:
    """Run federated averaging. Each client keeps its own module, loss and optimiser."""
    x, y = samples_for(example)
    modules = [example.build() for _ in shares]
    losses = [example.make_loss() for _ in shares]
    optimizers = [example.optimizer(each.parameters(), LR, **example.optimizer_options) for each in modules]
    server = example.build().eval()
    total = sum(map(len, shares))
    for number in range(ROUNDS):
        for client, share in enumerate(shares):
            modules[client].load_state_dict(server.state_dict())
            for epoch in range(number * EPOCHS, (number + 1) * EPOCHS):
                with rng_state.seeded(f"0/client{client + 1}/trainer/{epoch}"):
                    for batch in torch.as_tensor(share).split(BATCH):
                        optimizers[client].zero_grad()
                        losses[client](modules[client](x[batch]), y[batch]).backward()
                        optimizers[client].step()
        states = [each.state_dict() for each in modules]
        merged = {}
        for name in states[0]:
            weighted = [
                state[name].double() * len(share) for state, share in zip(states, shares, strict=True)
            ]
            merged[name] = sum(weighted) / total
        server.load_state_dict(merged)
        with torch.no_grad():
            server(x[tested])  # the test changes the weights of an embedding with `max_norm`
    return server.state_dict()


def simulate(example: Example, **options: Any) -> federated.Trained:
    return federated.train(
        example.build() if example.is_copied else example.build,
        TensorDataset(*samples_for(example)),
        loss=example.make_loss(),
        optimizer={"type": example.optimizer, "options": example.optimizer_options},
        clients=CLIENTS,
        rounds=ROUNDS,
        epochs=EPOCHS,
        batch_size=BATCH,
        lr=LR,
        shuffle=False,
        validation=0,
        test=0.1,
        quiet=True,
        **options,
    )


def save_weights_of_workers(names: list[str]) -> None:
    weights = {name: simulate(EXAMPLES[name], workers=2).model.state_dict() for name in names}
    torch.save(weights, "weights.pt")


def train_with_workers(names: list[str], folder: Path) -> Any:
    """Train the examples with workers, in a new process. This one has threads, so it cannot fork them."""
    program = (
        f"import sys; sys.path.insert(0, {str(ROOT)!r}); "
        "from tests.federated.test_four_ways import save_weights_of_workers; "
        f"save_weights_of_workers({names})"
    )
    subprocess.run([sys.executable, "-c", program], cwd=folder, check=True)
    return torch.load(folder / "weights.pt")


@pytest.mark.timeout(900)  # one program trains all examples of a row
@pytest.mark.parametrize(
    "names",
    [HARD_FOR_WORKERS, [name for name in EXAMPLES if name not in HARD_FOR_WORKERS]],
    ids=["hard examples", "other examples"],
)
@pytest.mark.first_rows(1)
def test_workers_give_the_weights_of_separate_actors(names: list[str], tmp_path: Path) -> None:
    expected = {name: simulate(EXAMPLES[name], separate_actors=True).model.state_dict() for name in names}
    torch.testing.assert_close(train_with_workers(names, tmp_path), expected, rtol=0, atol=0)


@pytest.mark.first_rows(16)
@pytest.mark.filterwarnings("ignore:There is a performance drop")  # `vmap` loops over the clients of a bag
@pytest.mark.parametrize("name", EXAMPLES)
def test_all_ways_in_one_process_give_the_same_weights_or_say_why_not(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    example = EXAMPLES[name]
    logged_warnings.clear()
    monkeypatch.setattr(lending, "COMPARED", 1)  # so that these few clients share a model
    monkeypatch.setattr(training_steps, "SHORTEST_FORWARD_S", 0)  # and lend each other the generators

    separate = simulate(example, separate_actors=True)
    weights = separate.model.state_dict()
    shares = [separate.data.indices("train", client) for client in range(CLIENTS)]
    expected = plain_loop(example, shares, separate.data.indices("test"))
    torch.testing.assert_close(weights, expected, rtol=1e-5, atol=1e-5)
    assert not all(map(torch.equal, separate.model.parameters(), example.build().parameters(), strict=True))

    monkeypatch.setattr(overview, "SLOW_S", 0)  # so that the summary would name separate actors
    grouped = simulate(example)
    assert "as a separate actor" not in str(grouped)
    torch.testing.assert_close(grouped.model.state_dict(), weights, rtol=0, atol=0)

    if example.obstacle is not None:
        with pytest.raises(ConfigError, match=f"'stack' has no effect, since .*{example.obstacle}"):
            simulate(example, stack=CLIENTS)
        return
    monkeypatch.delattr(LocalTrainer, "run_epoch")  # no client may train by itself
    stacked = simulate(example, stack=CLIENTS)
    torch.testing.assert_close(stacked.model.state_dict(), weights, rtol=1e-5, atol=1e-5)
