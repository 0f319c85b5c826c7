from roleml.simulation.apart import *
