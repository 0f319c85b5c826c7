from roleml.experiments.short_form.plan import *
