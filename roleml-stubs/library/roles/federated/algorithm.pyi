from roleml.library.algorithms import *
