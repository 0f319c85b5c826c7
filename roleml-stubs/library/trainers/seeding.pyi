from roleml.library.rounds.seeding import *
