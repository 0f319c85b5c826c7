"""The short form of federated learning, `federated:`, and the complete configuration that it stands for."""
