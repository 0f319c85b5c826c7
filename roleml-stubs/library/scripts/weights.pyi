from roleml.library.script_clients.weights import *
