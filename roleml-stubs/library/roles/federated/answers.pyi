from roleml.library.rounds.answers import *
