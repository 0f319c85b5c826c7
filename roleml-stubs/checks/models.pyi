from roleml.experiments.checks.models import *
