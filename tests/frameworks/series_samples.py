"""A small series, and the check that a framework's model forecasts and reconstructs its windows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from roleml import federated

WINDOW = 6
#: the options of a training, and the shape of one sample's outputs
SERIES_TASKS = [
    ({"target": "sine", "horizon": 2}, (2,)),
    ({"target": ["sine", "cosine"], "horizon": 2}, (2, 2)),
    ({"target": False}, (WINDOW, 2)),
]


def check_windows(make_model: Callable[[tuple[int, ...]], Any], options: dict[str, Any], shape: Any) -> None:
    """Train a linear model with outputs of this shape on windows, and predict with the stored one."""
    rows = [{"sine": np.sin(step / 3), "cosine": np.cos(step / 3)} for step in range(160)]
    model = make_model(shape)
    run = federated.train(model, rows, window=WINDOW, clients=2, rounds=3, epochs=4, quiet=True, **options)
    assert run.result["test_r2"] > 0.8
    (answer,) = federated.load(run, model).predict(rows[:WINDOW])
    if options["target"] is False:
        assert answer["score"] < 0.2
    else:
        truth = np.array([list(row.values()) for row in rows[WINDOW : WINDOW + 2]])
        np.testing.assert_allclose(answer["prediction"], truth if len(shape) > 1 else truth[:, 0], atol=0.4)
