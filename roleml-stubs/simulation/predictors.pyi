from roleml.experiments.saved_model import *
