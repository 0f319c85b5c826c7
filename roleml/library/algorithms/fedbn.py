"""FedBN, which keeps batch normalisation at the clients."""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Any

from roleml.library.algorithms.base import Algorithm


class FedBN(Algorithm):
    """FedBN: each client keeps its own batch normalisation: scales, shifts and statistics.

    Li et al., "FedBN: Federated Learning on Non-IID Features via Local Batch Normalization", ICLR 2021
    (arXiv:2102.07623). The server's own batch normalisation is never trained, so test the model at the
    clients.
    """

    partial = True
    keeps_only_copies = True

    def __init__(self, local: Sequence[str] = ()) -> None:
        """
        Args:
            local: patterns of further parameters that stay at the client. With `head.*`, for example, each
                client has its own last layer (Arivazhagan et al., arXiv:1912.00818).
        """
        self.local = [local] if isinstance(local, str) else list(local)

    def travelling(self, params: Any) -> Any:
        normalisation = Algorithm.entries.of(self).normalisation
        # a model of plain arrays has only its names to tell
        layers = tuple(found[1] for name in params if (found := re.fullmatch("(.+)running_mean", str(name))))
        travelling = {
            name: value
            for name, value in params.items()
            if name not in normalisation
            and not str(name).startswith(layers)
            and not any(fnmatchcase(name, pattern) for pattern in self.local)
        }
        if not travelling:
            raise ValueError("algorithm 'fedbn' would keep the whole model at the clients; use 'fedavg'")
        if len(travelling) == len(params):
            raise ValueError(
                "algorithm 'fedbn' has nothing to keep at the clients: the model has no batch normalisation. "
                f"Use 'fedavg', or name parameters in the option 'local'. The model has {', '.join(params)}"
            )
        return travelling
