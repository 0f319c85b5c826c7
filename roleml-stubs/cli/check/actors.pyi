from roleml.checks.actors import *
