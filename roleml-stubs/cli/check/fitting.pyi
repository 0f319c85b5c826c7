from roleml.checks.fitting import *
