from roleml.checks.peers import *
