from roleml.hosting.console import *
