from roleml.library.federated.compat import *
