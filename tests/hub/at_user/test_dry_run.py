"""A training that cannot begin is refused before any site is asked for a study."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from sklearn.linear_model import LogisticRegression

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import DeviceView, Overview, SiteDescription
from roleml.shared.usage import CommandError


def checked(folder: Path, notes: ShownNotes | None = None, **options: Any) -> Preparation:
    section = {"model": "mlp", "data": "patients", "target": "outcome", **options}
    draft = Draft(folder / "study.yaml", {"federated": section, "fleet": {}})
    preparation = Preparation(draft, notes or ShownNotes(print))
    preparation.check()
    return preparation


def hub_without_queue(refusal: str = "") -> Any:
    """Return the client of a hub that has one strict site, and to which nothing can be submitted."""
    rules = SiteDescription(rules={"min_count": 5, "requires": ["secure-sum"]})
    sites = [DeviceView("north", "free", min_count=5, site=rules)]
    overview = Overview("alice", devices=sites)
    return SimpleNamespace(overview=lambda: overview, get_refusal=lambda _: refusal)


def test_an_unsigned_object_is_refused_without_the_hub(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="needs a signature"):
        federated.train(LogisticRegression(), "patients", target="outcome", hub=tmp_path / "none.invitation")


@pytest.mark.parametrize(
    ("options", "word"),
    [
        ({"model": "lenet5"}, "needs images"),
        ({"model": "no_such_module.Net"}, "no_such_module"),
        ({"model_args": {"hiden": 3}}, "hiden"),
        ({"algorithm": "median", "updates": "secure-sum"}, "secure-sum"),
        ({"scores": ["f2"]}, "f2"),
        ({"task": "regression", "scores": ["f1"]}, "f1"),
    ],
)
def test_a_mistake_that_no_schema_avoids_needs_no_hub(tmp_path: Path, options: Any, word: str) -> None:
    with pytest.raises((ConfigError, CommandError), match=word):
        checked(tmp_path, **options)


def for_thirty_inputs(n_features: int) -> Any:
    raise ValueError("this model needs 30 inputs")


@pytest.mark.parametrize(
    "options",
    [{"metric": "r2"}, {"metric": "auc", "classes": ["a", "b"]}, {"model": f"{__name__}.for_thirty_inputs"}],
)
def test_a_training_that_some_schema_fits_gets_as_far_as_the_rules_of_the_sites(
    tmp_path: Path, options: Any
) -> None:
    preparation = checked(tmp_path, updates="secure-sum", batch_size=2, **options)
    with pytest.raises(CommandError, match="north: its rule 'min_count'"):
        preparation.complete(hub_without_queue())


def test_no_site_is_asked_if_the_hub_would_refuse(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="only signed runs"):
        checked(tmp_path).complete(hub_without_queue("only signed runs"))
