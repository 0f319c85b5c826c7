from roleml.experiments.checks.peers import *
