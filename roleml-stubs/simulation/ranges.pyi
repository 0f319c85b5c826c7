from roleml.experiments.ranges import *
