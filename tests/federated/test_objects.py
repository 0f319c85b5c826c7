"""Datasets, loaders, modules and losses that are used as they are. See also test_oracle.py."""

from __future__ import annotations

import re
from collections import Counter
from itertools import cycle
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from sklearn import metrics
from torch import nn
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset, WeightedRandomSampler

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.library.data.common import batch_transform
from roleml.library.data.data import read
from roleml.library.scoring.tally import Tally
from tests.federated.tutorial_tasks import TASKS, Items, N, Tagger, mlp, pixel_net

RANDOM = np.random.default_rng(0)
X = torch.tensor(RANDOM.normal(size=(N, 4)), dtype=torch.float32)
Y = (X[:, 0] > 0).long()
IMAGES = RANDOM.normal(size=(N, 1, 6, 6)).astype(np.float32)
MASKS = (IMAGES[:, 0] > 0).astype(np.int64)
TOKENS = RANDOM.integers(1, 12, (N, 5))
NUMBERED = TensorDataset(torch.arange(float(N))[:, None], Y)


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"clients": 2, "rounds": 1, "batch_size": 8, **options})


def numbers_in(batches: Any) -> list[int]:
    return [int(each) for x, _ in batches for each in x[:, 0]]


def test_an_epoch_reads_each_item_once_and_numbers_its_new_label() -> None:
    calls: Counter[int] = Counter()

    def item(index: int) -> Any:
        calls[index] += 1
        label = (index + calls[index]) % 2
        return torch.tensor([float(label)]), ("cat", "dog")[label]

    data = read(Items(item))
    for _ in range(2):
        before = calls.copy()
        assert all(x[:, 0].tolist() == y.tolist() for x, y in data.batches("train"))
        assert calls - before == Counter(data.indices("train").tolist())


def test_weights_apply_within_the_training_part_of_a_client() -> None:
    sampler = WeightedRandomSampler([float(at % 2) for at in range(N)], 10 * N)
    data = read(DataLoader(NUMBERED, 4, sampler=sampler), clients=2)
    own, batches = data.indices("train", 1).tolist(), data.batches("train", 1)
    drawn = numbers_in(batches)
    assert len(drawn) == 10 * len(own)
    assert set(drawn) <= {at for at in own if at % 2}
    assert batches.number_of_batches == len(list(batches))
    assert numbers_in(data.batches("test")) == data.indices("test").tolist()
    assert sorted(data.indices("all")) == list(range(N))


def test_other_samplers_select_samples_or_keep_their_batches() -> None:
    data = read(DataLoader(NUMBERED, 4, sampler=SubsetRandomSampler(range(10, 30))))
    assert data.arrays("all")[0][:, 0].tolist() == list(range(10, 30))
    data = read(DataLoader(NUMBERED, batch_sampler=[range(at, N, 4) for at in range(4)]), clients=2)
    batches = data.batches("train", 0)
    assert [set(x[:, 0] % 4) for x, _ in batches] == [{0}, {1}, {2}, {3}]
    assert sorted(numbers_in(batches)) == data.indices("train", 0).tolist()


def test_a_sampler_needs_an_end_but_no_length() -> None:
    assert read(DataLoader(NUMBERED, 4, sampler=iter(range(20)))).size("all") == 20
    with pytest.raises(ValueError, match="a cycle, does not end"):
        read(DataLoader(NUMBERED, 4, sampler=cycle(range(20))))


def test_the_privacy_of_records_refuses_a_weighted_sampler() -> None:
    loader = DataLoader(TensorDataset(X, Y), 4, sampler=WeightedRandomSampler([1.0] * N, N))
    with pytest.raises(ConfigError, match="has the sampler WeightedRandomSampler"):
        train(mlp(4, 2), loader, epsilon=8, of="records")


def test_fit_and_evaluate_get_the_batches_of_the_collate_fn() -> None:
    seen = []

    def look(_: Any, batches: Any) -> Any:
        seen.extend(target["boxes"].shape[1] for _, targets in batches for target in targets)
        return {"loss": 1.0}

    loader = TASKS["detection"]().data
    run = train(nn.Linear(1, 1), loader, fit=look, evaluate=look)
    assert (set(seen), run.result["test_loss"]) == ({4}, 1)
    with pytest.raises(ConfigError, match="add 'evaluate', or train on all samples"):
        train(nn.Linear(1, 1), loader, fit=look)
    seen.clear()
    train(nn.Linear(1, 1), loader, fit=look, test=0, validation=0)
    assert len(seen) == N


def test_fit_reads_pairs_of_a_dict_by_key_or_by_position() -> None:
    def fit(_: Any, batches: Any) -> float:
        for batch in batches:
            x, y = batch
            assert (batch["label"] is y, dict(**batch)["img"] is x) == (True, True)
        return 0.5

    assert train(mlp(4, 2), Items(lambda at: {"label": Y[at], "img": X[at]}), fit=fit).metrics


@pytest.mark.parametrize(("ignored", "classes"), [(-100, [1, 2, 3]), (255, [1, 2, 3]), (0, [0, 1, 2, 3])])
def test_an_ignored_label_stays_and_classes_are_numbered_around_it(ignored: int, classes: list[int]) -> None:
    tags = np.where(np.arange(5) < 3, TOKENS % 3 + 1, ignored)
    data = read((TOKENS, tags), ignore_index=ignored)
    assert data.schema.classes == list(map(str, classes))
    np.testing.assert_equal(data.arrays("all")[1], np.where(tags == ignored, ignored, tags - classes[0]))


@pytest.mark.parametrize("padded", [False, True])
def test_tags_in_arrays_are_classes_with_their_own_numbers(padded: bool) -> None:
    tags = np.array([0, 1, 3])[TOKENS % 3]
    tags[:, -1] = -100 if padded else 0
    run = train(Tagger(), (TOKENS, tags), lr=1.0)
    x, y = TOKENS[run.data.indices("test")], tags[run.data.indices("test")]
    said = run.model(torch.tensor(x)).argmax(-1).numpy()
    assert run.predict(x) == said.tolist()
    assert run.result["test_accuracy"] == pytest.approx(np.mean((said == y)[y != -100]))


@pytest.mark.parametrize("masks", [MASKS[:, None].astype(np.uint8), MASKS, MASKS.astype(np.float32)])
def test_a_mask_of_one_channel_has_the_scores_of_its_pixels(masks: Any) -> None:
    run = train(pixel_net(1), (IMAGES, masks), loss="binary", scores=["f1"], lr=0.5)
    test = run.data.indices("test")
    said = (run.model(torch.tensor(IMAGES[test])) > 0).numpy().ravel()
    assert run.result["test_f1"] == pytest.approx(metrics.f1_score(MASKS[test].ravel(), said))
    assert np.ravel(federated.load(run.folder, pixel_net(1)).predict(IMAGES[test])).tolist() == said.tolist()


@pytest.mark.parametrize("target", [MASKS, IMAGES])
def test_augment_moves_a_target_with_its_input(target: Any) -> None:
    augment = ["RandomHorizontalFlip", "RandomVerticalFlip", {"RandomCrop": 4}]
    x, y = read((IMAGES, target), augment=augment).arrays("train")
    assert x.shape[1:] == (1, 4, 4)
    np.testing.assert_equal(y, x if target is IMAGES else x[:, 0] > 0)


def test_augment_adds_noise_only_to_the_input_and_refuses_to_move_it_alone() -> None:
    from torchvision import transforms

    data = read((IMAGES, IMAGES), augment=["GaussianNoise"])
    x, y = data.arrays("train")
    assert np.array_equal(y, IMAGES[data.indices("train")])
    assert not np.array_equal(x, y)
    with pytest.raises(ValueError, match="would move the samples and not their targets"):
        read((IMAGES, MASKS), augment=[transforms.RandomHorizontalFlip()]).batches()


@pytest.mark.parametrize(
    "transforms", [["RandomHorizontalFlip"], ["RandAugment"], {"test": [{"RandomRotation": {"degrees": 9}}]}]
)
@pytest.mark.parametrize("as_dataset", [False, True])
def test_transforms_that_move_images_without_their_masks_stop_a_run(
    transforms: Any, as_dataset: bool
) -> None:
    data = TensorDataset(torch.as_tensor(IMAGES), torch.as_tensor(MASKS)) if as_dataset else (IMAGES, MASKS)
    with pytest.raises(ValueError, match=r"'transforms' has Rand\w+, which would move the samples"):
        train(nn.Conv2d(1, 2, 1), data, transforms=transforms, rounds=1)
    with pytest.raises(ValueError, match="use 'augment'"):
        read(data, transforms=transforms, test=0.2).batches(part="test")


def test_a_resumed_run_keeps_transforms_that_move_only_the_images(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"transforms": ["RandomHorizontalFlip"], "checkpoint": "saved", "resume": True}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(batch_transform, "misalignment_error", lambda _: "")
        begun = train(nn.Conv2d(1, 2, 1), (IMAGES, MASKS), rounds=1, **options)
    assert train(nn.Conv2d(1, 2, 1), (IMAGES, MASKS), rounds=2, **options).folder == begun.folder


def test_transforms_may_change_the_colours_of_images_with_masks() -> None:
    data = read((IMAGES, MASKS), transforms=["GaussianNoise"])
    assert np.array_equal(data.arrays("train")[1], MASKS[data.indices("train")])


def test_a_loss_gets_a_column_of_labels_if_it_would_broadcast_a_row() -> None:
    run = train(
        nn.Linear(4, 1), (X, X[:, :1]), loss=lambda out, y: (out - y).square().mean(), rounds=5, lr=0.2
    )
    assert run.result["test_r2"] > 0.99


@pytest.mark.filterwarnings("ignore:Using a target size")
@pytest.mark.parametrize(
    "loss", [lambda out, y: (out - y).square().mean(), lambda out, y: nn.functional.mse_loss(out, y)]
)
@pytest.mark.parametrize("data", [(X, X[:, 0]), TensorDataset(X, X[:, 0])], ids=["arrays", "dataset"])
def test_a_loss_that_broadcasts_the_labels_stops_before_the_run(loss: Any, data: Any) -> None:
    with pytest.raises(ConfigError, match=r"labels\.reshape\(outputs\.shape\)"):
        train(nn.Linear(4, 1), data, loss=loss)


def test_a_loss_of_distances_has_no_accuracy_and_one_of_classes_has() -> None:
    distances = train(mlp(4, 2), (X, Y), loss=lambda out, y: (out @ out.T * (y[:, None] != y)).mean())
    classes = train(mlp(4, 2), (X, Y), loss=lambda out, y: nn.functional.cross_entropy(out, y))
    assert ["test_accuracy" in run.result for run in (distances, classes)] == [False, True]
    np.testing.assert_allclose(distances.predict(TensorDataset(X)), distances.model(X).detach(), atol=1e-6)


def test_a_constant_target_has_the_r2_of_scikit_learn() -> None:
    class Model:
        def scores(self, x: Any) -> Any:
            return x

    y = np.column_stack([X[:, 0], np.full(N, 0.25), np.zeros(N)])
    said = y + np.array([0.1, 0.1, 0])
    assert Tally(["r2"]).count(Model(), [(said, y)]).scores()["r2"] == pytest.approx(
        metrics.r2_score(y, said)
    )


def test_the_lines_before_the_training_name_each_guess_with_its_option(capsys: Any) -> None:
    task = TASKS["survival"]()
    run = train(task.model, task.data, loss=task.loss)
    said = " ".join(capsys.readouterr().out.split())
    assert "the model gets 0, and the target is 1, 2. To change this, set 'columns' and 'target'" in said
    assert "they have no scores; see 'evaluate'" in said
    assert "best model by validation loss" in said
    assert "test_r2" not in run.result


@pytest.mark.parametrize("name", ["survival", "autoencoder", "tagging_padded_by_batch"])
@pytest.mark.first_rows(1)
def test_a_model_of_raw_batches_is_trained_further(name: str) -> None:
    task = TASKS[name]()
    first = train(task.model, task.data, loss=task.loss)
    second = train(task.model, task.data, loss=task.loss, start_from=first, lr=1e-9)
    assert second.result["test_loss"] == pytest.approx(first.result["test_loss"])


def test_token_numbers_in_a_dataset_of_hugging_face_stay_integers() -> None:
    import datasets

    rows = datasets.Dataset.from_dict({"input_ids": TOKENS.tolist(), "label": Y.tolist()})
    run = train(nn.Sequential(nn.EmbeddingBag(12, 4), nn.Linear(4, 2)), rows)
    assert run.predict(rows) == run.model(torch.tensor(TOKENS)).argmax(1).tolist()
    with pytest.raises(ConfigError, match="without streaming=True"):
        train(mlp(5, 2), rows.to_iterable_dataset())


class Hidden(torch.autograd.Function):
    @staticmethod
    def forward(_: Any, x: Any) -> Any:
        return x.sigmoid()


class WithHiddenEnd(nn.Linear):
    def forward(self, x: Any) -> Any:
        return Hidden.apply(super().forward(x))


class Broken(nn.Linear):
    def forward(self, x: Any) -> Any:
        raise RuntimeError("the cache is empty")


class Standardising(nn.Linear):
    def forward(self, x: Any) -> Any:
        assert x.any()
        return super().forward(x / x.norm(dim=1, keepdim=True))


def test_a_module_that_cannot_read_zeros_is_trained_and_loaded() -> None:
    run = train(Standardising(4, 2), (X, Y))
    assert federated.load(run.folder, Standardising(4, 2)).predict(X) == run.model(X).argmax(1).tolist()


@pytest.mark.parametrize(
    ("model", "data", "options", "text"),
    [
        (WithHiddenEnd(4, 1), (X, Y), {}, "may be logits or probabilities"),
        (Broken(4, 2), (X, Y), {}, r"the cache is empty(?!;)"),
        (mlp(4, 2), (X, Y), {"loss": lambda out, y: out @ y.long()}, "the loss fails.*'fit' or a 'script'"),
        (mlp(4, 2), (X, Y), {"loss": nn.CrossEntropyLoss(reduction="none")}, "return one number"),
        (mlp(4, 2), TensorDataset(X, X, Y), {"target": 5}, "'target' has 5, and the items have the fields"),
        (mlp(4, 2), TensorDataset(X, Y, Y), {"normalize": True}, "'normalize' has no effect on raw batches"),
        ("mlp", TensorDataset(X, X, Y), {}, "use a plain torch module, or a 'script'"),
    ],
    ids=range(7),
)
def test_what_cannot_work_is_refused_before_the_run(model: Any, data: Any, options: Any, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        train(model, data, **options)
    assert not Path("runs").exists()


@pytest.mark.parametrize("absent", [(0,), (5, N - 1)])
def test_items_that_a_collate_fn_skips_are_left_out(absent: tuple[int, ...]) -> None:
    def skipping(batch: Any) -> Any:
        return torch.utils.data.default_collate([each for each in batch if each is not None])

    data = read(DataLoader(Items(lambda at: None if at in absent else NUMBERED[at]), 4, collate_fn=skipping))
    assert data.arrays("all")[0][:, 0].tolist() == [at for at in range(N) if at not in absent]
    assert data.warnings == [f"items that are None were skipped: {len(absent)}"]


class Bootstrap:
    def __iter__(self) -> Any:
        return iter(torch.randint(50, (50,)).tolist())


@pytest.mark.parametrize("sampler", [Bootstrap(), WeightedRandomSampler([1.0] * 50 + [0.0] * (N - 50), 50)])
def test_a_random_sampler_takes_no_samples_from_another_loader_of_its_dataset(sampler: Any) -> None:
    data = read(DataLoader(NUMBERED, 4, sampler=sampler), test=DataLoader(NUMBERED, 4, sampler=range(50, N)))
    seen = [int(each) for part in ("train", "validation") for each in data.arrays(part)[0][:, 0]]
    assert sorted(seen) == list(range(50))


def test_raw_batches_keep_the_drop_last_of_their_loader() -> None:
    sizes = set()

    def fit(_: Any, batches: Any) -> None:
        sizes.update(len(batch[0]) for batch in batches)

    train(mlp(4, 2), DataLoader(TensorDataset(X, Y), 8, drop_last=True), raw=True, fit=fit)
    assert sizes == {8}


def test_a_margin_loss_keeps_the_signs_of_its_labels() -> None:
    signs, loss = Y[:, None] * 2.0 - 1, nn.SoftMarginLoss()
    run = train(nn.Linear(4, 1), TensorDataset(X, signs), loss=loss)
    test = run.data.indices("test")
    assert run.result["test_loss"] == pytest.approx(loss(run.model(X[test]), signs[test]).item())
    assert ("note", "the model gets the labels -1, 1 as 0 to 1. To keep them unchanged, set 'raw'") in read(
        (X, signs)
    ).describe()


@pytest.mark.parametrize("form", [lambda *pair: pair, TensorDataset])
@pytest.mark.parametrize(("raw", "white"), [(None, 1), (True, 255)])
@pytest.mark.each_value
def test_scaled_pixels_are_named_and_raw_ones_are_kept(form, raw, white, capsys) -> None:
    seen = []

    class Net(nn.Linear):
        def forward(self, x):
            seen.append(float(x.max()))
            return super().forward(x.flatten(1).float())

    pixels = torch.full((N, 1, 2, 2), 255, dtype=torch.uint8)
    train(Net(4, 2), form(pixels, Y), **({"raw": raw} if raw else {}))
    assert max(seen) == white
    assert capsys.readouterr().out.count("pixels as floats from 0 to 1. To change this, set 'raw'") == (
        not raw
    )


class Sized(nn.Linear):
    def __init__(self, input_dim=9, num_classes=9):
        super().__init__(input_dim, num_classes)


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({}, ["num_classes=2, input_dim=4"]),
        ({"num_classes": 2}, ["input_dim=4"]),
        ({"num_classes": 2, "input_dim": 4}, []),
    ],
)
def test_sizes_that_follow_from_the_data_are_named(given, named, capsys) -> None:
    train(Sized, (X, Y), model_args=given)
    assert (
        re.findall("is built with (.*)[.] To change this, set 'model_args'", capsys.readouterr().out) == named
    )


class Graph:
    """A sample that hides its label, as those of libraries for graphs do."""

    def __init__(self, x: torch.Tensor, y: torch.Tensor) -> None:
        self.x = x
        self.y = y


def train_on_graphs(items: list[Any], **way: Any) -> list[set[int]]:
    """Return the classes that each call of `fit` has seen."""
    seen = []

    def collate(items: list[Any]) -> Any:
        if isinstance(items[0], tuple):
            graphs = collate([graph for graph, _ in items])
            return graphs, graphs.y
        return Graph(torch.stack([each.x for each in items]), torch.stack([each.y for each in items]))

    def fit(model: nn.Module, batches: Any, optimizer: Any) -> None:
        classes = set()
        for graphs, _ in batches:
            classes.update(graphs.y.tolist())
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(graphs.x), graphs.y).backward()
            optimizer.step()
        seen.append(classes)

    def evaluate(model: nn.Module, batches: Any) -> dict[str, float]:
        return {"loss": model(X).square().mean().item()}

    train(
        nn.Linear(4, 2),
        DataLoader(items, 8, collate_fn=collate),
        fit=fit,
        evaluate=evaluate,
        metric="loss",
        **way,
    )
    return seen


@pytest.mark.parametrize("way", [{"classes_per_client": 1}, {"alpha": 0.1}])
def test_a_division_by_classes_is_refused_if_objects_hide_their_labels(way: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=f"{next(iter(way))}.*sees no labels"):
        train_on_graphs(list(map(Graph, X, Y, strict=True)), **way)


def test_objects_in_pairs_with_their_labels_are_divided_by_classes() -> None:
    seen = train_on_graphs([(Graph(x, y), y) for x, y in zip(X, Y, strict=True)], classes_per_client=1)
    assert sorted(map(sorted, seen[-2:])) == [[0], [1]]
