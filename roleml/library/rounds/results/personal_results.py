"""The results of runs in which each client has a personal model, or personal layers."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.recorder.entries import CAVEATS
from roleml.library.rounds.metrics import CLIENTS
from roleml.library.rounds.results.choice import ResultChoice, RunParts
from roleml.library.rounds.results.personal_models import PersonalClients
from roleml.library.rounds.results.stopping import Best, Progress
from roleml.library.rounds.round import Round


class WithPersonalModels(ResultChoice):
    """The weights that `shared` chooses, and beside them the personal models that the clients have tested.

    These are the last ones. If the clients validate but have no final test, they are those of the best round.
    """

    def __init__(
        self, run: RunParts, shared: ResultChoice, clients: PersonalClients, state: Mapping[str, Any]
    ) -> None:
        self._run = run
        self._shared = shared
        self._clients = clients
        #: the round at which the clients have last stored their models, if that is known
        self._stored_round: int | None = state.get("personal_round")
        self.reports_client_scores = shared.reports_client_scores or self.needs_last_validation
        self.ends_by_itself = shared.ends_by_itself

    def state_dict(self) -> dict[str, Any]:
        own = {} if self._stored_round is None else {"personal_round": self._stored_round}
        return {**self._shared.state_dict(), **own}

    def can_clients_test_earlier_rounds(self) -> bool:
        return False

    def reason_to_stop(self) -> str | None:
        return self._shared.reason_to_stop()

    def after_training(self, this: Round) -> None:
        self._shared.after_training(this)

    def after_comparison(self, progress: Progress) -> None:
        is_best = progress.best is not None and progress.best.round == progress.rounds_done - 1
        if is_best and self._clients.only_validate:
            self._store(progress)

    def conclude(self, progress: Progress) -> None:
        self._shared.conclude(progress)

    def load(self, progress: Progress) -> None:
        self._shared.load(progress)

    def after_test(self, progress: Progress, tested: Mapping[str, Any]) -> None:
        if tested or progress.best is None or not self._clients.only_validate:
            self._store(progress)
        stored = self._stored_round
        is_of_other_round = progress.best is not None and stored not in (None, progress.best.round)
        if is_of_other_round and not any(name.startswith(CLIENTS) for name in tested):
            caveat = Caveat(CaveatKind.PERSONAL_MODELS_OF_OTHER_ROUND, (str((stored or 0) + 1),))
            self._run.metrics.log(progress.rounds_done, **{CAVEATS: [caveat.to_plain()]})

    def _store(self, progress: Progress) -> None:
        """Store the models that the clients have just tested."""
        self._stored_round = progress.rounds_done - 1
        self._clients.store_models(self._run.model())


class WithPersonalLayers(WithPersonalModels):
    """The shared weights and each client's personal layers, all of one round.

    Clients have only the layers of the last round. That round then replaces `progress.best`, unless their
    models of the best round are stored, and no test needs them.
    """

    needs_last_validation = True

    def reopen(self) -> None:
        if not self._clients.only_validate:  # a cancelled run would return another round than the stored one
            self._clients.forget_models()

    def load(self, progress: Progress) -> None:
        if progress.best is None or progress.best.round == progress.rounds_done - 1:
            super().load(progress)

    def after_test(self, progress: Progress, tested: Mapping[str, Any]) -> None:
        best = progress.best
        last_round = progress.rounds_done - 1
        if best is not None and best.round != last_round:
            needs_only_stored = self._clients.only_validate and not tested
            if needs_only_stored and self._stored_round in (None, best.round):
                super().load(progress)
            else:
                params = self._run.model().get_params()
                progress.best = Best(last_round, math.nan, progress.result or {}, params)
                if needs_only_stored:
                    self._store(progress)
        super().after_test(progress, tested)
