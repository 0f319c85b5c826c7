from roleml.checks.calls import *
