from roleml.library.script_clients import *
