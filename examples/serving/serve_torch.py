"""Predicts with the torch module of runs/marker, without RoleML."""

from __future__ import annotations

import json
from pathlib import Path

import torch
from preprocessing import preprocess
from safetensors.torch import load_file
from torch import nn

description = json.loads(Path("runs/marker/predictor.json").read_text())
weights = load_file("runs/marker/model.safetensors")
network = nn.Sequential(nn.LazyLinear(16), nn.ReLU(), nn.Linear(16, 1)).eval()

mean, deviation = torch.zeros(1), torch.ones(1)
if weights.keys().isdisjoint(network.state_dict()):
    weights = {name.removeprefix("module."): value for name, value in weights.items()}
    mean, deviation = torch.tensor(description["model"]["arguments"]["scale"])
network.load_state_dict(weights)

with torch.no_grad():
    inputs = torch.from_numpy(preprocess("patients.csv", description))
    predictions = network(inputs) * deviation + mean
