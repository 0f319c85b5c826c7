from roleml.library.analytics.table import *
