from roleml.experiments.short_form import *
