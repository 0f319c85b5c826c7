"""The weights of single clients in the folder of a simulation."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.folder_layout import in_natural_order
from roleml.library.data.common.strings import some
from roleml.shared.paths import exists
from roleml.shared.suggestions import did_you_mean

OWN_MODELS = "own-models.npz"
#: the file of personal models if `OWN_MODELS` is taken, as by the peers of `gossip` with Ditto
PERSONAL_MODELS = "personal-models.npz"
WHERE_SITES_KEEP_MODELS = "each site keeps its personal model in its own folder, under models/"


def clients_file(folder: Path) -> Path | None:
    """Return the file with the clients' own weights, or None if the run has none."""
    return next((folder / name for name in (PERSONAL_MODELS, OWN_MODELS) if exists(folder / name)), None)


def stored_clients(folder: Path, names: Mapping[str, str]) -> dict[str, str]:
    """Return the actor of each client whose weights a run has, by the client's name.

    `names` has the names that the data give the clients, by their actors.
    """
    file = clients_file(folder)
    if file is None:
        return {}
    with np.load(file) as arrays:
        actors = {key.partition("/")[0] for key in arrays.files}
    return {names.get(actor, actor): actor for actor in in_natural_order(actors)}


def read_client_weights(
    folder: Path, client: str, names: Mapping[str, str], numbers: Mapping[str, int]
) -> dict[str, Any]:
    """Return the stored weights of a client such as "north" or "client2". Raise ValueError without any.

    `numbers` has each actor's place among the user's clients, if clients without samples have shifted them.
    """
    file = clients_file(folder)
    actors = stored_clients(folder, names)
    if file is None or not actors:
        raise ValueError(
            f"the run in {folder} has no per-client models. A complete simulation has them if its algorithm "
            "has personal models, and with gossip or local; noise rules out personal models. On real sites, "
            f"{WHERE_SITES_KEEP_MODELS}"
        )
    actor = actors.get(client) or _numbered_actor(client, names, numbers)
    if actor not in actors.values():
        is_numbered = re.fullmatch(r"client\d+", client)  # a similar name is another client, and no typo
        hint = "" if is_numbered else did_you_mean(client, actors, list_all_up_to=0)
        raise ValueError(
            f"the run in {folder} has no model for the client {client!r}, only for {some(actors)}{hint}"
        )
    with np.load(file) as arrays:
        return {key.partition("/")[2]: arrays[key] for key in arrays.files if key.startswith(f"{actor}/")}


def _numbered_actor(client: str, names: Mapping[str, str], numbers: Mapping[str, int]) -> str | None:
    """Return the actor of a client such as "client2", which is the second one that the user has passed."""
    if not numbers:
        return client
    for actor, number in numbers.items():
        is_unnamed = names.get(actor) == f"client{number}"
        if client == f"client{number}" or (is_unnamed and client == str(number - 1)):  # as 1.0.0 named it
            return actor
    return None
