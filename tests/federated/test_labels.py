"""Labels whose numbers or shapes differ from those that the module or the other parts have."""

from __future__ import annotations

import json
from typing import Any

import pytest
import torch
from sklearn.metrics import f1_score
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, default_collate

from roleml import federated
from roleml.core.builders.errors import ConfigError

X = torch.randn(80, 4, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
LOSS = nn.CrossEntropyLoss()
ONE_HOT = nn.functional.one_hot(X[:, :3].argmax(dim=1)).float()
SOFT = (3 * X[:, :3]).softmax(dim=1)


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"clients": 2, "rounds": 1, "lr": 0.001, **options})


def mixup(items: Any) -> Any:
    x, y = default_collate(items)
    y = nn.functional.one_hot(y, 2).float()
    return 0.7 * x + 0.3 * x.flip(0), 0.7 * y + 0.3 * y.flip(0)


def test_a_module_with_outputs_for_absent_classes_is_told_how_to_keep_them(capsys: Any) -> None:
    trained, labels = nn.Linear(4, 10, bias=False), 3 + 4 * Y
    trained.weight.data.zero_()[[3, 7], 0] = torch.tensor([-9.0, 9.0])
    data = TensorDataset(X, labels)
    with pytest.raises(ConfigError, match="or list all 'classes'"):
        train(trained, data)
    run = train(trained, data, loss=LOSS)
    assert "labels 3, 7 as the first 2; to keep their numbers, list 0 to 9" in capsys.readouterr().out
    assert set(run.predict(X)) <= {3, 7}
    assert train(trained, data, loss=LOSS, classes=list(range(10))).predict(X) == labels.tolist()
    train(nn.Linear(4, 2), data, loss=LOSS)
    assert "to keep their numbers" not in capsys.readouterr().out


def test_only_the_training_loader_may_mix_its_labels() -> None:
    mixed = DataLoader(TensorDataset(X[:60], Y[:60]), 8, collate_fn=mixup)
    run = train(nn.Linear(4, 2), mixed, test=DataLoader(TensorDataset(X[60:], Y[60:]), 8), loss=LOSS)
    assert run.result["test_loss"] == pytest.approx(LOSS(run.model(X[60:]), Y[60:]).item())


def test_the_note_on_soft_labels_names_the_softmax(capsys: Any) -> None:
    train(nn.Linear(4, 2), DataLoader(TensorDataset(X, Y), 8, collate_fn=mixup), loss=LOSS)
    assert "so the model predicts one class" in " ".join(capsys.readouterr().out.split())
    train(nn.Linear(4, 2), (X, (X[:, :2] > 0).float()), loss=LOSS)
    assert "a class as predicted if its softmax is above 0.5" in capsys.readouterr().out
    train(nn.Linear(4, 2), (X, nn.functional.one_hot(Y)))
    assert "may predict several or none" in " ".join(capsys.readouterr().out.split())


def test_parts_with_labels_of_different_shapes_are_refused() -> None:
    with pytest.raises(ConfigError, match=r"the labels have different shapes, \(\), \(2,\)"):
        train(nn.Linear(4, 2), (X, nn.functional.one_hot(Y)), test=(X, Y))


def soft_cross_entropy(outputs: Any, y: Any) -> Any:
    return -(outputs.log_softmax(dim=1) * y).sum(dim=1).mean()


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("labels", "last", "loss", "options"),
    [
        (ONE_HOT, nn.Identity(), LOSS, {}),
        (ONE_HOT.long(), nn.Identity(), "cross-entropy", {}),
        (ONE_HOT, nn.Identity(), LOSS, {"raw": True}),
        (ONE_HOT, nn.Softmax(dim=1), "cross-entropy", {}),
        (ONE_HOT, nn.Identity(), soft_cross_entropy, {}),
        (ONE_HOT, nn.Softmax(dim=1), None, {}),
        (SOFT, nn.Identity(), LOSS, {"task": "classification"}),
        (SOFT, nn.Identity(), LOSS, {}),
        (SOFT, nn.LogSoftmax(dim=1), nn.KLDivLoss(reduction="batchmean"), {}),
    ],
)
def test_one_hot_and_soft_labels_are_scored_as_one_class(
    labels: Any, last: Any, loss: Any, options: Any
) -> None:
    model = nn.Sequential(nn.Linear(4, 3), last)
    run = train(model, (X, labels), loss=loss, scores=["f1"], quiet=True, **options)
    logits = run.model[0](X).detach()
    for predictor in (run, federated.load(run.folder, model=model)):
        assert predictor.classes == [0, 1, 2]
        if labels is SOFT and "task" not in options:
            assert torch.allclose(torch.tensor(predictor.predict(X)), logits.softmax(dim=1))
        else:
            assert predictor.predict(X) == logits.argmax(dim=1).tolist()
        assert predictor.predict_proba(X) == pytest.approx(logits.softmax(dim=1).numpy(), abs=1e-6)
    tested = run.data.indices("test")
    right = f1_score(labels[tested].argmax(dim=1), logits[tested].argmax(dim=1), average="macro")
    assert run.result["test_f1"] == pytest.approx(right)


def test_the_baseline_of_one_hot_labels_is_the_most_common_class() -> None:
    run = train(nn.Linear(4, 3), (X, ONE_HOT), test=(X + 1, ONE_HOT), validation=0, loss=LOSS, quiet=True)
    assert f"baseline accuracy {ONE_HOT.double().mean(dim=0).max():.3f}" in " ".join(str(run).split())


def test_several_labels_are_scored_as_such_although_a_softmax_adds_up_to_one() -> None:
    labels = (X[:, :3] > 0).float()
    run = train(nn.Linear(4, 3), (X, labels), loss=LOSS, quiet=True)
    tested = run.data.indices("test")
    right = f1_score(labels[tested], run.predict_proba(X[tested]) > 0.5, average="macro")
    assert run.result["test_f1"] == pytest.approx(right)


def test_a_stored_run_that_turned_shares_into_a_class_still_does() -> None:
    run = train(nn.Linear(4, 3), (X, SOFT), loss=LOSS, quiet=True)
    file = run.folder / "predictor.json"
    description = json.loads(file.read_text())
    del description["keeps_shares"]
    file.write_text(json.dumps(description))
    assert federated.load(run.folder, nn.Linear(4, 3)).predict(X) == run.model(X).argmax(dim=1).tolist()


@pytest.mark.parametrize("loss", ["mse", nn.L1Loss(), lambda outputs, y: (outputs - y).square().mean()])
def test_a_regression_of_shares_predicts_the_shares(loss: Any) -> None:
    run = train(nn.Sequential(nn.Linear(4, 3), nn.Softmax(dim=1)), (X, SOFT), loss=loss, quiet=True)
    assert torch.allclose(torch.tensor(run.predict(X)), run.model(X))


def test_a_named_task_keeps_the_probabilities_of_soft_labels() -> None:
    run = train(nn.Linear(4, 3), (X, SOFT), loss=LOSS, task="regression", quiet=True)
    assert torch.allclose(torch.tensor(run.predict(X)), run.model(X).softmax(dim=1))


def test_raw_one_hot_integers_are_not_taken_for_a_column_of_classes() -> None:
    with pytest.raises(ConfigError, match="the loss fails"):
        train(nn.Linear(4, 3), (X, ONE_HOT.long()), loss=LOSS, raw=True)
