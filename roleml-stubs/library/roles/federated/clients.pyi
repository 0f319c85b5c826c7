from roleml.library.rounds.presence import *
