from roleml.library.rounds.round import *
