from roleml.library.rounds.stopping import *
