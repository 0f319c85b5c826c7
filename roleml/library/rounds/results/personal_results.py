"""The results of runs in which each client has a personal model, or personal layers."""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.models.arrays import named
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.recorder.entries import CAVEATS, PERSONAL_MODELS
from roleml.library.rounds.metrics import CLIENTS
from roleml.library.rounds.results.choice import ResultChoice, RunParts
from roleml.library.rounds.results.personal_models import PersonalClients
from roleml.library.rounds.results.stopping import Best, Progress
from roleml.library.rounds.round import Round

#: the keys of these results in a coordinator's checkpoint
PERSONAL_ROUND = "personal_round"
KEPT_ROUNDS = "kept_rounds"


class WithPersonalModels(ResultChoice):
    """The weights that `shared` chooses, and beside them the personal models that the clients have tested.

    These are the last ones. If the clients validate but have no final test, they are the best round's.
    """

    def __init__(
        self, run: RunParts, shared: ResultChoice, clients: PersonalClients, state: Mapping[str, Any]
    ) -> None:
        self._run = run
        self._shared = shared
        self._clients = clients
        #: the round of the models that the clients have stored, if that is known
        self._stored_round: int | None = state.get(PERSONAL_ROUND)
        self.reports_client_scores = shared.reports_client_scores or self.needs_last_validation
        self.ends_by_itself = shared.ends_by_itself

    def state_dict(self) -> dict[str, Any]:
        own = {} if self._stored_round is None else {PERSONAL_ROUND: self._stored_round}
        return {**self._shared.state_dict(), **own}

    def can_clients_test_earlier_rounds(self) -> bool:
        return False

    def reason_to_stop(self) -> str | None:
        return self._shared.reason_to_stop()

    def after_training(self, this: Round) -> None:
        self._shared.after_training(this)

    def after_comparison(self, progress: Progress) -> None:
        last_round = progress.rounds_done - 1
        if progress.best is not None and progress.best.round == last_round and self._clients.only_validate:
            self._store(last_round)

    def conclude(self, progress: Progress) -> None:
        self._shared.conclude(progress)

    def finish(self, progress: Progress, test: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        tested = self._shared.finish(progress, test)
        if tested or progress.best is None or not self._clients.only_validate:
            self._store(self._round_of_tested_models(progress))
        self._log_stored_round(progress, tested)
        return tested

    def _round_of_tested_models(self, progress: Progress) -> int:
        """Return the round to which the clients' models belong at the end of the run."""
        return progress.rounds_done - 1

    def _store(self, number: int) -> None:
        """Store the models that the clients have just tested, which belong to the round `number`."""
        self._stored_round = number
        self._clients.store_models(self._run.model(), self.args_for_test())

    def _log_stored_round(self, progress: Progress, tested: Mapping[str, Any]) -> None:
        """Log the round of the stored models, with a caveat if no score in the result describes them."""
        stored = self._stored_round
        if stored is None:
            return
        self._run.metrics.log(progress.rounds_done, **{PERSONAL_MODELS: {"round": stored + 1}})
        is_of_other_round = progress.best is not None and stored != progress.best.round
        if is_of_other_round and not any(name.startswith(CLIENTS) for name in tested):
            self._log_caveat(progress, Caveat(CaveatKind.PERSONAL_MODELS_OF_OTHER_ROUND, (str(stored + 1),)))

    def _log_caveat(self, progress: Progress, caveat: Caveat) -> None:
        self._run.metrics.log(progress.rounds_done, **{CAVEATS: [caveat.to_plain()]})


class WithAdaptedModels(WithPersonalModels):
    """The weights that `shared` chooses, and the personal models that the clients make from these weights."""

    def reopen(self) -> None:
        if not self._clients.only_validate:  # a cancelled run would return another round than the stored one
            self._clients.forget_models()

    def can_clients_test_earlier_rounds(self) -> bool:
        return True

    def _round_of_tested_models(self, progress: Progress) -> int:
        return progress.rounds_done - 1 if progress.best is None else progress.best.round


class WithUndeclaredModels(WithPersonalModels):
    """The result of an algorithm that may set `personal` without a declaration, so the clients are asked."""

    def can_clients_test_earlier_rounds(self) -> bool:
        return not self._are_models_personal()

    def _store(self, number: int) -> None:
        if self._are_models_personal():
            super()._store(number)

    def _are_models_personal(self) -> bool:
        return self._stored_round is not None or self._clients.has_any_personal_model()


class WithPersonalLayers(WithPersonalModels):
    """The shared weights and each client's personal layers, all of one round.

    The clients keep their layers of each round that may become the best one. If a client of the final test
    lacks them, the last round replaces `progress.best`, with a caveat.
    """

    needs_last_validation = True

    def __init__(
        self, run: RunParts, shared: ResultChoice, clients: PersonalClients, state: Mapping[str, Any]
    ) -> None:
        super().__init__(run, shared, clients, state)
        #: For each round whose layers the clients keep: their `label`, and the clients that have `missed` it.
        #: None in a run that a release before 1.2.0 has begun, whose clients keep no layers.
        self._kept: dict[int, dict[str, Any]] | None = state.get(KEPT_ROUNDS, {} if run.is_new else None)
        #: the label of the layers that tests use in place of the clients' current ones
        self._tested_label: str | None = None
        self._is_label_sent = False

    def state_dict(self) -> dict[str, Any]:
        own = {} if self._kept is None else {KEPT_ROUNDS: self._kept}
        return {**super().state_dict(), **own}

    def reopen(self) -> None:
        if not self._clients.only_validate:  # a cancelled run would return another round than the stored one
            self._clients.forget_models()

    def args_for_test(self) -> dict[str, Any]:
        if self._tested_label is None:
            return {}
        self._is_label_sent = True
        return {"layers": self._tested_label}

    def after_comparison(self, progress: Progress) -> None:
        super().after_comparison(progress)
        last_round = progress.rounds_done - 1
        candidates = {each.round: each for each in (progress.best, progress.runner_up) if each is not None}
        if self._kept is None or last_round not in candidates:
            return
        shared_names = self._shared_names(candidates[last_round])
        label = _label_of(progress, last_round, shared_names)
        # The earlier candidates stay, since a restart would return to a checkpoint that still has them.
        others = [each["label"] for each in self._kept.values()]
        missed = self._clients.keep_layers(label, shared_names, others)
        self._kept = {number: each for number, each in self._kept.items() if number in candidates}
        self._kept[last_round] = {"label": label, "missed": missed}

    def finish(self, progress: Progress, test: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        best = progress.best
        if best is None:
            return super().finish(progress, test)
        lacking = self._clients_without_layers(progress, best)
        if best.round == progress.rounds_done - 1:
            if lacking == []:  # the clients' current layers may be those of an abandoned round
                self._tested_label = self._kept_label(best)
            return super().finish(progress, test)
        tested = self._finish_with_kept_layers(progress, best, test) if lacking == [] else None
        if tested is None:
            tested = test()
            needs_only_stored = self._clients.only_validate and not tested
            if needs_only_stored and self._stored_round in (None, best.round):
                self._run.model().set_params(best.params)
            else:
                self._return_last_round(progress, best, lacking or ())
        self._log_stored_round(progress, tested)
        return tested

    def _shared_names(self, candidate: Best) -> list[str]:
        """Return the names of the entries that the server sends with a round's parameters."""
        return list(named(self._run.aggregation.sent(candidate.params)))

    def _kept_label(self, candidate: Best) -> str:
        assert self._kept is not None
        return str(self._kept[candidate.round]["label"])

    def _clients_without_layers(self, progress: Progress, best: Best) -> list[str] | None:
        """Return the actors that would test, and lack the best round's layers. None if all lack them."""
        kept = (self._kept or {}).get(best.round)
        if kept is None or kept["label"] != _label_of(progress, best.round, self._shared_names(best)):
            return None
        return self._clients.without_layers(kept["label"], kept["missed"])

    def _finish_with_kept_layers(
        self, progress: Progress, best: Best, test: Callable[[], dict[str, Any]]
    ) -> dict[str, Any] | None:
        """Test and store the best round's models. Return None if a subclass's test ignores their layers."""
        last_params = copy_to_disk(self._run.model().get_params())
        self._tested_label = self._kept_label(best)
        tested = self._shared.finish(progress, test)
        if tested and not self._is_label_sent:
            self._tested_label = None
            self._run.model().set_params(last_params)
            return None
        if not self._clients.only_validate or self._stored_round != best.round:
            self._store(best.round)
        return tested

    def _return_last_round(self, progress: Progress, best: Best, lacking: Sequence[str]) -> None:
        """Make the last round the result in place of `best`, whose layers some clients are `lacking`."""
        last_round = progress.rounds_done - 1
        progress.best = Best(last_round, math.nan, progress.result or {}, self._run.model().get_params())
        self._store(last_round)
        if self._kept is not None:
            caveat = Caveat(CaveatKind.BEST_LAYERS_MISSING, (str(best.round + 1),), tuple(lacking))
            self._log_caveat(progress, caveat)


def _label_of(progress: Progress, number: int, shared_names: Sequence[str]) -> str:
    """Return the name of a round's layers at the clients. They complete only weights with these names."""
    return f"{progress.run}/{number}/{zlib.crc32(' '.join(sorted(map(str, shared_names))).encode()):08x}"
