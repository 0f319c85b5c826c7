from roleml.library.script_clients.process import *
