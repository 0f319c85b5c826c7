from roleml.experiments.checks.topology import *
