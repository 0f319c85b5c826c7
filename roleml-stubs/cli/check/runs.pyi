from roleml.checks.runs import *
