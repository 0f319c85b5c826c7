from roleml.experiments.checks.calls import *
