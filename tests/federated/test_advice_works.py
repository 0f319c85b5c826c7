"""Options that need another option, a default or a refusal: `metric_mode`, `drop_last` and Krum."""

from __future__ import annotations

import pytest
from sklearn.linear_model import SGDClassifier

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.runs.notes import RunNotes


def train(model="mlp", **options):
    return federated.train(model, "digits", **{"clients": 2, "rounds": 1, "quiet": True} | options)


def concordance(model, batches):
    x, y = next(iter(batches))
    return {"c_index": float(model.decision_function(x)[0, y[0]])}


@pytest.mark.parametrize("architecture", ["server", "gossip"])
@pytest.mark.parametrize("best", [min, max])
@pytest.mark.each_value
def test_metric_mode_says_which_round_is_the_best(best, architecture):
    options = {"evaluate": concordance, "metric": "c_index", "rounds": 3, "architecture": architecture}
    run = train(SGDClassifier(), metric_mode=best.__name__, **options)
    values = [row["val_c_index"] for row in run.metrics if "val_c_index" in row]
    assert len(set(values)) == 3
    assert run.result["round"] == values.index(best(values))


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"model": SGDClassifier(), "evaluate": concordance, "metric": "c_index"}, "add 'metric_mode: min'"),
        ({"metric_mode": "max"}, "'metric_mode' has no effect without 'metric'"),
        ({"metric": "loss", "metric_mode": "high"}, "metric_mode"),
        ({"clients": 50, "drop_last": True}, "'drop_last' leaves nothing.*'batch_size' at most 25"),
        ({"clients": 4, "merger": "krum"}, "Krum needs 5 models.* a round has 4"),
        ({"clients": 6, "merger": "krum", "at_least": 3}, "needs 5 models"),
    ],
)
def test_a_run_that_cannot_work_is_refused_with_its_remedy(options, text):
    with pytest.raises(ConfigError, match=text):
        train(**options)


def test_a_warning_counts_the_clients_without_a_whole_batch():
    run = train(sizes=[100, 1], drop_last=True)
    assert any("1 of 2 clients do not train" in text for text in RunNotes.read(run.folder).texts("warning"))


def test_pooled_data_have_whole_batches_although_no_client_has_one():
    assert train(clients=50, drop_last=True, architecture="pooled").result["test_accuracy"] > 0.5


@pytest.mark.parametrize("options", [{"merger": "krum"}, {"algorithm": "krum", "per_round": 5}])
def test_krum_waits_for_the_models_that_it_needs(options):
    assert train(clients=6, **options).result == train(clients=6, at_least=5, **options).result
