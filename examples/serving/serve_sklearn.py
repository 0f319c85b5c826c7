"""Predicts with the scikit-learn estimator of runs/ill, without RoleML."""

from __future__ import annotations

import json
from pathlib import Path

import joblib
from preprocessing import preprocess

description = json.loads(Path("runs/ill/predictor.json").read_text())
estimator = joblib.load("runs/ill/model.joblib")
predictions = estimator.predict(preprocess("patients.csv", description))
