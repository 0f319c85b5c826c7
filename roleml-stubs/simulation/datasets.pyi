from roleml.experiments.datasets import *
