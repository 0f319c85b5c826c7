from roleml.experiments.checks.findings import *
