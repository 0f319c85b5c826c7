"""One server, which averages the models of its clients in rounds. Its roles are in `library/federated`.

McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017
(arXiv:1602.05629).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.architectures.base import FEATURES, Architecture, RoundShape
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.mergers.robust import MultiKrum, is_strict, merger_factory, models_needed_by
from roleml.library.rounds.clients.participation import Participation
from roleml.shared.errors import option_error
from roleml.shared.shares import share_of


class Server(Architecture):
    """The tutorial's server: a coordinator, a selector, a configurator and an aggregator."""

    supports = frozenset(FEATURES)

    def round_shape(self) -> RoundShape:
        return "star"

    def build(self, setup: Setup) -> dict[str, Any]:
        if "script" in setup.uses:
            cls = "script-coordinator"
        else:
            cls = "coordinator"
        of_others = {"epochs": None, "schedules": None, "merger": None, "optimizer": None}
        share = setup.per_round
        names = setup.clients.names
        if isinstance(share, float) and names is not None and not share_of(len(names), share):
            raise option_error(
                "per_round", f"is {share}, which selects none of the {len(names)} clients; write 1 or more"
            )
        for_merger = _answers_for_merger(setup)
        quorum = {"at_least": for_merger} if for_merger else {}
        server = {
            "client-selector": "random-selector",
            "configurator": setup.role(
                "configurator", num_epochs=setup.options["epochs"], hyperparams=setup.options.get("schedules")
            ),
            "aggregator": aggregator_role(setup.options.get("merger"), setup.options.get("optimizer")),
            "coordinator": setup.coordinator(cls, clients=setup.per_round or 1.0, **quorum, **of_others),
        }
        return {
            "profiles": [{"name": "server"}],
            "roles": {ClientNames.ALL: {"trainer": setup.trainer("server")}, "server": server},
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
            "fleet": quorum,
        }


def _answers_for_merger(setup: Setup) -> int | None:
    """Return the `at_least` that Krum or a trimmed mean needs, or None to keep the user's or the usual one.

    Raises:
        ValueError: a round has fewer answers than Krum needs.
    """
    make_merger = merger_factory(setup.options.get("merger"))
    merger = make_merger and make_merger()
    if not is_strict(merger) or "at_least" in setup.options:
        return None
    least = models_needed_by(merger)
    participation = Participation(setup.per_round or 1.0, setup.options.get("enough"))
    if setup.clients.names is not None:
        cohort = participation.cohort_size(len(setup.clients.names))
    elif isinstance(setup.per_round, int):
        cohort = setup.per_round
    else:  # the number of sites is not known yet. The first round names a `beta` that suits it
        return least if isinstance(merger, MultiKrum) else None
    enough, usual = participation.quorum_sizes(cohort)
    if enough < least and isinstance(merger, MultiKrum):
        raise ValueError(
            f"Krum needs {least} models to tolerate {merger.f} bad ones, and a round has {enough}; "
            "let more clients answer in each round, or use the merger 'median'"
        )
    return least if usual < least <= enough else None


def aggregator_role(merger: Any = None, optimizer: Any = None) -> dict[str, Any]:
    """Return the role `aggregator` for a robust merger, a server optimiser, both or neither."""
    if isinstance(merger, Mapping):
        merger = {"class": merger["type"], "constructor_args": merger["options"]}
    role: dict[str, Any] = {"class": "weighted-aggregator", "impl": {"merger": "weighted-average"}}
    if merger is not None:
        role = {"class": "aggregator", "impl": {"merger": merger}}
    if optimizer is not None:
        role["options"] = {"optimizer": optimizer}
    return role
