from roleml.experiments.lifecycle import *
