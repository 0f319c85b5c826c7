"""Inputs that users of other frameworks bring. Each works, or has a remedy that its test follows."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import datasets
import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, get_worker_info

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.data import read
from tests.federated.chat_models import instructions, write_language_model
from tests.federated.photos import write_photos

pytestmark = pytest.mark.extra

X = torch.randn(60, 4, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"rounds": 1, "clients": 2, "quiet": True} | options)


def test_unscaled_pixels_are_those_of_the_files_also_after_a_transform_of_colours() -> None:
    x, y = write_photos(Path("photos"))
    x = np.moveaxis(x, 3, 1)
    options = {"size": 16, "scale_pixels": False, "test": 0, "validation": 0}
    for source in ("photos", (x, y), TensorDataset(torch.tensor(x), torch.tensor(y))):
        np.testing.assert_array_equal(read(source, **options).arrays()[0], x)
        inverted = read(source, augment=[{"RandomInvert": {"p": 1}}], **options)
        np.testing.assert_allclose(inverted.arrays()[0], 255 - x, atol=1e-3)


def test_a_stored_and_a_continued_model_get_unscaled_pixels() -> None:
    write_photos(Path("photos"))
    brightest = []

    class Watching(nn.Linear):
        def forward(self, x: Any) -> Any:
            brightest.append(float(x.max()))
            return super().forward(x.mean((2, 3)) / 255)

    first = train(Watching(3, 3), "photos", scale_pixels=False)
    for run in (first, train(Watching(3, 3), "photos", start_from=first)):
        federated.load(run.folder, Watching(3, 3)).predict(["photos/0/00.png"])
        assert brightest[-1] > 200


def test_unscaled_pixels_are_rejected_for_data_without_pixels() -> None:
    with pytest.raises(ConfigError, match="no pixels from 0 to 255"):
        train("mlp", "digits", scale_pixels=False)


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_time_column_among_the_inputs_gets_a_warning(model: str, caplog: Any) -> None:
    table = {"day": np.arange(60), "price": X[:, 0].numpy(), "target": X.sum(1).numpy()}
    for remedy in ({}, {"ignore": ["day"]}, {"columns": ["day", "price"]}):
        caplog.clear()
        train(model, table, time_column="day", **remedy)
        assert ("'ignore: [day]'" in caplog.text) == (not remedy)


def test_a_quiet_run_warns_if_it_replaces_the_batch_size_of_a_loader(caplog: Any) -> None:
    sizes = []

    def fit(model: Any, batches: Any) -> None:
        sizes.append(len(next(iter(batches))[0]))

    for fields, options, size in (((X, Y), {}, 32), ((X, Y), {"batch_size": 2}, 2), ((X, Y, Y), {}, 2)):
        caplog.clear()
        train(nn.Linear(4, 2), DataLoader(TensorDataset(*fields), 2), fit=fit, clients=1, **options)
        assert sizes[-1] == size
        assert ("'batch_size: 2'" in caplog.text) == (size == 32)


def test_the_test_of_an_autoencoder_gets_the_labels_from_raw_batches(caplog: Any) -> None:
    def evaluate(model: Any, batches: Any) -> dict[str, float]:
        return {"loss": 1.0, "anomalies": sum(int(label) for _, y in batches for label in y)}

    options = {"target": 0, "test": TensorDataset(X + 1, Y), "loss": nn.MSELoss()}
    with pytest.raises(ConfigError, match="write 'raw: true'"):
        train(nn.Linear(4, 4), TensorDataset(X, Y), evaluate=evaluate, **options)
    run = train(nn.Linear(4, 4), TensorDataset(X, Y), evaluate=evaluate, raw=True, **options)
    assert run.result["test_anomalies"] == Y.sum()
    assert "'raw: true'" not in caplog.text
    train(nn.Linear(4, 4), TensorDataset(X, Y), evaluate=lambda model, batches: {"loss": 1.0}, **options)
    assert "'raw: true'" in caplog.text


def test_streams_of_plain_texts_train_as_tables(tmp_path: Path) -> None:
    model = write_language_model(tmp_path / "tiny")
    rows = [{"text": row["output"]} for row in instructions(0)]
    streams = [datasets.Dataset.from_list(part).to_iterable_dataset() for part in (rows[:16], rows[16:])]
    with pytest.raises(ConfigError, match=r"Dataset\.from_list\(list\(stream\.take"):
        train(model, streams, text="text")
    tables = [datasets.Dataset.from_list(list(stream.take(10_000))) for stream in streams]
    assert train(model, tables, text="text").result["test_loss"] > 0


class Sharded(IterableDataset[Any]):
    def __iter__(self) -> Iterator[Any]:
        worker: Any = get_worker_info()
        return ((X[at], Y[at]) for at in range(worker.id, 60, worker.num_workers))


class ShardedOrWhole(Sharded):
    def __iter__(self) -> Iterator[Any]:
        return zip(X, Y, strict=True) if get_worker_info() is None else super().__iter__()


def test_a_stream_that_divides_itself_is_told_to_yield_all_items() -> None:
    for data in (Sharded(), [DataLoader(Sharded(), 4, num_workers=1), Sharded()]):
        with pytest.raises(ConfigError, match=r"get_worker_info\(\) returns None.*yield all its items"):
            train(nn.Linear(4, 2), data)
    assert train(nn.Linear(4, 2), [ShardedOrWhole(), ShardedOrWhole()]).result["test_loss"] > 0


class Recommender(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.factors = nn.Embedding(9, 2)

    def forward(self, user: Any, item: Any) -> Any:
        return (self.factors(user) * self.factors(item)).sum(1)


def test_a_model_with_two_arguments_is_led_from_a_table_to_a_dataset() -> None:
    table = {"user": np.arange(60) % 7, "item": np.arange(60) % 9, "rating": X[:, 0].numpy()}
    with pytest.raises(ConfigError, match=r"TensorDataset\(users, items, ratings\)"):
        train(Recommender(), table, target="rating")
    assert train(Recommender(), TensorDataset(*map(torch.tensor, table.values()))).result["test_loss"] > 0


def test_clients_with_one_graph_each_are_told_how_all_can_train(caplog: Any) -> None:
    def graphs(nodes: slice) -> list[Any]:
        labels = torch.full_like(Y, -100)
        labels[nodes] = Y[nodes]
        return [TensorDataset(X[None] + client, labels[None]) for client in range(5)]

    with_masks = {"validation": graphs(slice(40, 50)), "test": graphs(slice(50, 60))}
    for remedy in ({}, {"test": 0, "validation": 0}, with_masks):
        caplog.clear()
        train(nn.Linear(4, 2), graphs(slice(40)), clients=5, **remedy)
        assert ("2 of 5 clients do not train" in caplog.text) == (not remedy)
        assert ("no training samples" in caplog.text) == (not remedy)


def test_a_folder_of_uci_tables_has_a_client_for_each() -> None:
    Path("heart").mkdir()
    Path("heart/heart.names").write_text("A description.")
    for name in ("cleveland", "hungarian"):
        np.savetxt(f"heart/{name}.data", np.c_[X.numpy(), Y.numpy()], delimiter=",", fmt="%g")
    data = read("heart")
    assert (data.clients, data.size("all"), data.schema.shape) == (["cleveland", "hungarian"], 120, (4,))


def test_the_suffix_of_a_configuration_may_be_in_capitals(capsys: Any) -> None:
    Path("SLOW.YML").write_text("client.*: {up_mbps: 1000}")
    Path("RUN.YAML").write_text(
        "federated: {model: mlp, data: digits, clients: 2, rounds: 1, devices: SLOW.YML}"
    )
    for command in ("check", "data", "simulate"):
        assert main([command, "RUN.YAML"]) == 0
    assert main(["train", "RUN.YAML"]) != 0
    assert "roleml simulate RUN.YAML" in capsys.readouterr().err


def test_one_error_names_all_missing_extras(monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    write_photos(Path("photos"))
    for module in ("PIL", "torchvision", "dp_accounting", "gevent", "wandb", "mlflow"):
        monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ConfigError, match=r"pip install 'roleml\[images,privacy,virtual,vision,wandb\]'"):
        train("torchvision.models.resnet18", "photos", epsilon=8, clock="virtual", track="wandb")
    Path("run.yaml").write_text("federated: {model: mlp, data: photos, track: wandb}")
    for command in ("train photos --model mlp --track wandb", "simulate run.yaml"):
        assert main(command.split()) != 0
        assert "roleml[images,wandb]" in capsys.readouterr().err
