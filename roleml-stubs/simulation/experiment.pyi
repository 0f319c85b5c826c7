from roleml.experiments.experiment import *
