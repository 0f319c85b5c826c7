"""Ditto and fine-tuning as a user would write them, without methods for checkpoints."""

from __future__ import annotations

from roleml.federated import Algorithm
from roleml.library.algorithms import near


class Undeclared(Algorithm):
    needs_hooks = True

    def train(self, local, state):
        start, untrained = local.params(), local.model.state_dict()
        local.train()
        update, trained = local.params(), local.model.state_dict()
        local.model.load_state_dict(self.personal or untrained)
        local.train(loss_term=lambda weights: near(weights, start, 0.1), prefix="personal_")
        self.personal = local.model.state_dict()
        local.model.load_state_dict(trained)
        return update, None


class Declared(Undeclared):
    has_personal_model = True


class FineTuned(Algorithm):
    def personalize_copy(self, local):
        local.train()
        local.train()
