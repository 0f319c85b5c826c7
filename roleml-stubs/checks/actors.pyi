from roleml.experiments.checks.actors import *
