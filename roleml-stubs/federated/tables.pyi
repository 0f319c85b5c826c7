from roleml.federated.trees_and_statistics import *
