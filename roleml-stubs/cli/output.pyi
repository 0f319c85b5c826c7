from roleml.shared.output import *
