from roleml.library.prediction.saved import *
from roleml.experiments.short_form.compat import described as _described

described = _described
from roleml.experiments.short_form.compat import fingerprint_of as _fingerprint_of

fingerprint_of = _fingerprint_of
