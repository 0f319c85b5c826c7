from roleml.library.rounds.scores import *
