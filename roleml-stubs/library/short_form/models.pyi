from roleml.experiments.short_form.models import *
from roleml.library.models.elements import with_restoring as _constructed

constructed = _constructed
from roleml.library.models.elements import build_model as _made

made = _made
