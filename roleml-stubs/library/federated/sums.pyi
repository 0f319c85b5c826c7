from roleml.library.rounds.secure_sums import *
