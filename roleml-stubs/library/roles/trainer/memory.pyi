from roleml.library.rounds.memory import *
