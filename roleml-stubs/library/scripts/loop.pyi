from roleml.library.script_clients.loop import *
