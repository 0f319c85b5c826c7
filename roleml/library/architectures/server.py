"""One server, which averages the models of its clients in rounds. Its roles are in `library/federated`.

McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017
(arXiv:1602.05629).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.architectures.base import FEATURES, Architecture
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.shared.errors import option_error
from roleml.shared.shares import share_of


class Server(Architecture):
    """The tutorial's server: a coordinator, a selector, a configurator and an aggregator."""

    supports = frozenset(FEATURES)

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
                "per_round", f"is {share}, which is none of {len(names)} clients; write 1 or more"
            )
        server = {
            "client-selector": "random-selector",
            "configurator": setup.role(
                "configurator", num_epochs=setup.options["epochs"], hyperparams=setup.options.get("schedules")
            ),
            "aggregator": aggregator_role(setup.options.get("merger"), setup.options.get("optimizer")),
            "coordinator": setup.coordinator(cls, clients=setup.per_round or 1.0, **of_others),
        }
        return {
            "profiles": [{"name": "server"}],
            "roles": {ClientNames.ALL: {"trainer": setup.trainer("server")}, "server": server},
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }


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
