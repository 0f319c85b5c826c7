"""A training that cannot begin is refused before any site is asked for a study."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from sklearn.linear_model import LogisticRegression

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.needed_features import sets_downloads
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import DeviceView, Overview, SiteDescription
from roleml.library.caveats import Caveat, CaveatKind
from roleml.shared.usage import CommandError
from tests.hub.sites import schema


def checked(folder: Path, notes: ShownNotes | None = None, **options: Any) -> Preparation:
    section = {"model": "mlp", "data": "patients", "target": "outcome", **options}
    draft = Draft(folder / "study.yaml", {"federated": section, "fleet": {}})
    preparation = Preparation(draft, notes or ShownNotes(print))
    preparation.check()
    return preparation


def hub_without_queue(
    refusal: str = "", *, stores_caveats: bool = True, is_current: bool = True, version: str = ""
) -> Any:
    """Return the client of a hub that has one strict site, and to which nothing can be submitted."""
    rules = SiteDescription(rules={"min_count": 5, "requires": ["secure-sum"]})
    sites = [DeviceView("north", "free", version=version, min_count=5, site=rules)]
    overview = Overview("alice", devices=sites, stores_caveats=stores_caveats, knows_rare_values=is_current)
    overview = replace(overview, compresses_downloads=is_current)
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


def test_downloads_name_the_version_that_an_old_hub_needs_before_any_study(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match=r"'downloads' needs RoleML 1\.0\.0 or later at the hub"):
        checked(tmp_path, downloads="small").complete(hub_without_queue(is_current=False))


def test_downloads_need_nothing_of_the_sites_of_a_current_hub(tmp_path: Path) -> None:
    submission = checked(tmp_path, downloads="small", schema=schema()).complete(hub_without_queue())
    assert sets_downloads(submission.study.config)
    assert submission.study.needs == []


@pytest.mark.parametrize(("name", "is_ours"), [("coordinator", True), ("mine.Crawler", False)])
def test_only_the_librarys_roles_need_a_current_hub_for_downloads(name: str, is_ours: bool) -> None:
    role = {"class": name, "options": {"downloads": ["int8"]}}
    assert sets_downloads({"roles": {"server": {"coordinator": role}}}) is is_ours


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


@pytest.mark.parametrize("releases_ago", [0, 1, 2])
def test_the_submitter_derives_the_caveat_for_an_earlier_hub(tmp_path: Path, releases_ago: int) -> None:
    notes = ShownNotes(print)
    hub = hub_without_queue(stores_caveats=releases_ago < 2, is_current=not releases_ago)
    checked(tmp_path, notes, schema=schema()).complete(hub)
    kinds = [CaveatKind.RARE_VALUES_MAY_BE_REPLACED, CaveatKind.RARE_ROWS_MAY_BE_MISSING][:releases_ago]
    assert set(notes.caveats) == {Caveat(kind, sites=("north",)) for kind in kinds}


@pytest.mark.parametrize(
    ("version", "kinds"),
    [
        ("1.1.0", {"rare-targets-may-be-replaced"}),
        ("1.0.0", {"rare-targets-unprotected"}),
        ("0.4.0.dev0", {"rare-targets-unprotected", "rare-values-unprotected"}),
    ],
)
def test_the_submitter_names_unprotected_sites_if_the_hub_cannot(
    tmp_path: Path, version: str, kinds: set[str]
) -> None:
    notes = ShownNotes(print)
    days = schema([], "outcome") | {"task": "regression", "target_mean": [0.0], "target_std": [1.0]}
    checked(tmp_path, notes, schema=days).complete(hub_without_queue(version=version))
    assert set(notes.caveats) == {Caveat(CaveatKind(kind), sites=("north",)) for kind in kinds}
