from roleml.experiments.outcome import *
