from roleml.library.rounds.evaluation import *
