"""Seeded tables with rare outcomes, correlated inputs and unequal sites, and the errors of a fit on them."""

from __future__ import annotations

from typing import Any

import numpy as np
from sklearn.linear_model import LogisticRegression

#: the rows of each site, the correlation of the measurements, and the log odds of an average patient
TABLES = [
    ((2400, 1500, 1000), 0.5, -3.2),
    ((3000, 400, 150, 60), 0.3, -4.5),
    ((1500, 700, 90), 0.9, -3.5),
    ((300, 120, 80, 40), 0.6, -3.0),
    ((2500, 200), 0.95, -4.0),
    ((1200, 600, 300, 150, 50), 0.7, -5.0),
]


def hospitals(seed: int) -> list[tuple[Any, Any]]:
    """Return each site's age, pressure, cholesterol and smoking, and its outcomes."""
    sizes, correlation, log_odds = TABLES[seed]
    random = np.random.default_rng(seed)
    sites = []
    for level, rows in enumerate(sizes):
        shared = np.sqrt(correlation) * random.normal(0.4 * level, size=(rows, 1))
        measured = shared + np.sqrt(1 - correlation) * random.normal(size=(rows, 3))
        smokes = random.random(rows) < 0.15 + 0.1 * level
        odds = np.exp(log_odds + measured @ [0.6, -0.4, 0.3] + 0.8 * smokes)
        x = np.column_stack([(measured * [12, 18, 0.9] + [60, 130, 5]).round(2), smokes])
        sites.append((x, (random.random(rows) < odds / (1 + odds)).astype(int)))
    return sites


def largest_error(model: Any, x: Any, y: Any) -> float:
    """Return the largest distance of a weight from scikit-learn's, in standard errors."""
    x = np.asarray(x, float)
    right = LogisticRegression(solver="newton-cholesky", tol=1e-10).fit(x, y)
    design = np.column_stack([x, np.ones(len(x))])
    information = design.T * right.predict_proba(x).prod(axis=1) @ design
    errors = np.append(model.coef_ - right.coef_, model.intercept_ - right.intercept_)
    return float(max(abs(errors) / np.sqrt(np.diag(np.linalg.inv(information)))))
