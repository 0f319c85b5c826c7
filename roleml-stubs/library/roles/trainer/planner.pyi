from roleml.library.rounds.planner import *
