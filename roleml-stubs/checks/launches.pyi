from roleml.experiments.checks.launches import *
