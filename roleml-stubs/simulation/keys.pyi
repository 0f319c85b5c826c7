from roleml.experiments.keys import *
