from roleml.hosting.restarts import *
