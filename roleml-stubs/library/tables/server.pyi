from roleml.library.analytics.server import *
