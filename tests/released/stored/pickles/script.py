"""A client whose training adds 1 to each weight."""

import numpy as np

from roleml import federated

weights = {"weights": np.zeros(2)}
for round in federated.rounds(weights):
    weights["weights"] += 1
    round.answer(samples=1, loss=1.0)
