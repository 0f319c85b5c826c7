from roleml.monitoring.backlog import *
