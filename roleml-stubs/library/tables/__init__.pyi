from roleml.library.analytics import *
