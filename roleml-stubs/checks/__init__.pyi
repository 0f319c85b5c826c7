from roleml.experiments.checks import *
