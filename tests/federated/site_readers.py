"""The source of a user's module with readers, some of which an earlier site cannot honour."""

from __future__ import annotations

READERS = """
import torch
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

def rows(path):
    return TensorDataset(torch.linspace(0, 1, 160).reshape(40, 4), torch.arange(40) % 2)

def loaders(path):
    return DataLoader(rows(path), 8), DataLoader(rows(path))

class Finite(IterableDataset):
    def __init__(self, path):
        self.rows = rows(path)
    def __iter__(self):
        return iter(self.rows)

class Noisy(torch.utils.data.Dataset):
    def __init__(self, path): ...
    def __len__(self):
        return 40
    def __getitem__(self, index):
        return torch.rand(4), index % 2

def spread(outputs, target):
    return outputs.var(0, correction=0).sum()
"""
