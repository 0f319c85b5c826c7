from roleml.experiments.checks.runs import *
