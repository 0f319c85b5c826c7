from roleml.library.analytics.search import *
