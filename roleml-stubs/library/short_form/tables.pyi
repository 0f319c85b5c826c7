from roleml.experiments.short_form.trees_and_statistics import *
from roleml.experiments.short_form.compat import table_roles as _table_roles

table_roles = _table_roles
from roleml.library.data.options import OF_FILES as _OF_FILES

OF_FILES = _OF_FILES
from roleml.library.prediction.saved import forest_in as _forest_in

forest_in = _forest_in
