from roleml.experiments.short_form.options import *
