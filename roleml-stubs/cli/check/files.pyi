from roleml.experiments.checks.files import *
