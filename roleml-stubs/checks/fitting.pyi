from roleml.experiments.checks.fitting import *
