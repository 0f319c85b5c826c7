from roleml.experiments.checks.contradictions import *
