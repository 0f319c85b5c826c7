from roleml.library.analytics.integers import *
