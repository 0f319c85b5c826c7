from roleml.experiments.short_form.changes import *
