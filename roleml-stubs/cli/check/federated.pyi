from roleml.checks.federated import *
