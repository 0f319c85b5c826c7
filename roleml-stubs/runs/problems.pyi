from roleml.monitoring.problems import *
