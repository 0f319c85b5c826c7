from roleml.checks.models import *
