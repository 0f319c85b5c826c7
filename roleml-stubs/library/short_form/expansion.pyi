from roleml.experiments.short_form.expansion import *
