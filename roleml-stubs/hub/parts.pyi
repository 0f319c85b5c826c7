from roleml.hub.supervisor import *
