from roleml.library.rounds.metrics import *
