from roleml.experiments.configs import *
