from roleml.hosting.session import *
