from roleml.experiments.checks.federated import *
