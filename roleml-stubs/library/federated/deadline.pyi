from roleml.library.rounds.deadline import *
