from roleml.library.script_clients.roles import *
