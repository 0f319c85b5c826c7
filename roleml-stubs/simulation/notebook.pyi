from roleml.experiments.notebook import *
