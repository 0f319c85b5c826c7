from roleml.hosting.processes import *
