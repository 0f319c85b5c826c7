from roleml.library.analytics.client import *
