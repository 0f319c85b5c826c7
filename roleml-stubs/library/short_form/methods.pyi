from roleml.experiments.short_form.methods import *
