from roleml.hosting.foreground import *
