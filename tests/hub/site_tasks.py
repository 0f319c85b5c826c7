"""A user's module for runs on sites. A site's data are a file with the name of a task and a seed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import torch
from tutorial_tasks import TASKS

import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures import ClientNames, Setup
from roleml.library.architectures.server import Server


def read(path: str) -> Any:
    name, seed = Path(path).read_text().split()
    torch.manual_seed(int(seed))
    if name != "texts":
        return TASKS[name]().data
    words = torch.randint(2, 12, (40, 4)).tolist()
    return [" ".join(map(str, each)) for each in words], [int(7 in each) for each in words]


class Noisy(torch.utils.data.Dataset[Any]):
    def __init__(self, path: str) -> None:
        self.seed = int(Path(path).read_text().split()[1])

    def __len__(self) -> int:
        return 40

    def __getitem__(self, index: int) -> Any:
        assert torch.utils.data.get_worker_info() is not None
        image = torch.rand(1, 48, 48) + self.seed / 10
        return image, (image[0] > 0.5).long()


def read_with_workers(path: str) -> Any:
    return torch.utils.data.DataLoader(Noisy(path), num_workers=2)


class Endless(torch.utils.data.IterableDataset[Any]):
    def __init__(self, path: str) -> None:
        self.seed = int(Path(path).read_text().split()[1])

    def __iter__(self) -> Any:
        while True:
            image = torch.rand(1, 4, 4) + self.seed / 10
            yield image, (image[0] > 0.5).long()


class Finite(Endless):
    def __iter__(self) -> Any:
        images = torch.rand(300, 1, 4, 4, generator=torch.Generator().manual_seed(self.seed))
        return ((image, (image[0] > 0.5).long()) for image in images)


def pixel_classifier() -> Any:
    return torch.nn.Conv2d(1, 2, 1)


def unet() -> Any:
    return TASKS["segmentation_with_one_channel_and_dice"]().model


def fit(model: Any, batches: Any, optimizer: Any) -> None:
    for x, y in batches:
        optimizer.zero_grad()
        (model(x) - y).abs().mean().backward()
        optimizer.step()


def fit_more_each_round(model: Any, batches: Any, optimizer: Any) -> None:
    for _ in range(1 + federated.client().round):
        fit(model, [(x, x) for (x,) in batches], optimizer)


def evaluate(model: Any, batches: Any) -> dict[str, float]:
    errors = torch.cat([(model(x) - y).abs().flatten(1).mean(1) for x, y in batches])
    return {"loss": errors.mean().item()}


class Auditor(rml.Role):
    needs_no_checkpoint = True

    @rml.EventHandler("audited", "round-completed")
    def check(self, *_: Any) -> None:
        raise ZeroDivisionError


class Audited(Server):
    """The usual rounds, with a handler on each site that fails after each."""

    def build(self, setup: Setup) -> dict[str, Any]:
        config = super().build(setup)
        config["roles"][ClientNames.ALL]["auditor"] = {"class": f"{__name__}.Auditor"}
        config["relationship_rules"][ClientNames.ALL] = {"audited": "server/coordinator"}
        return config


def __getattr__(name: str) -> Any:
    """Offer the model and the loss of each task, as in `survival__loss`."""
    task, _, part = name.partition("__")
    if task not in TASKS:
        raise AttributeError(name)
    with torch.random.fork_rng():
        torch.manual_seed(0)
        globals()[name] = getattr(TASKS[task](), part)
    return globals()[name]
