"""The record of a server's changes, and the news about them, stay bounded and well-formed."""

from __future__ import annotations

import pytest

from roleml.library.rounds.transfers.change_history import MOST_LINKS, ChangeHistory, Link
from roleml.library.rounds.transfers.model_version import ModelVersion
from roleml.library.rounds.transfers.sent_models import KEPT_MODELS, KeptModels
from tests.actors import at


def test_a_server_sends_no_more_changes_than_a_client_accepts():
    links = [Link(str(number), b"x", str(number + 1)) for number in range(MOST_LINKS + 1)]
    history = ChangeHistory()
    for link in links:
        history.add(link, model_bytes=1 << 20)
    last = links[-1].after
    assert history.between("0", last) is None
    assert ModelVersion(False, last, history.between("1", last), [], {}).links == links[1:]
    with pytest.raises(ValueError, match="more than 256 changes"):
        ModelVersion(False, last, links, [], {})


@pytest.mark.parametrize("news", [None, 3, ["ab"], {"a/trainer": []}, {1: "hash"}])
def test_invalid_news_of_an_aggregator_is_ignored(news):
    kept = KeptModels(sends_changes=True)
    kept.take_back({KEPT_MODELS: news})
    assert not kept.digests


def test_the_levels_of_a_hierarchy_tell_each_other_only_of_the_models_that_they_have_sent():
    server, below = KeptModels(sends_changes=True), KeptModels()
    edge = at("edge/aggregator")
    server.digests.update({"a": "tested", "b": "tested", str(edge): "own"})
    server.exchange.tell_aggregators([edge])
    below.take_over([], 0, server.exchange.for_aggregators[edge])
    assert below.digests == {"a": "tested", "b": "tested"}
    below.digests["a"] = "trained"
    assert below.hand_back() == {KEPT_MODELS: {"a": "trained"}}
    server.take_back(below.hand_back())
    assert server.digests["a"] == "trained"
    server.exchange.tell_aggregators([edge])
    assert server.exchange.for_aggregators[edge] == {}
