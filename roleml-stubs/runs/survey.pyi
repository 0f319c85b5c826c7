from roleml.monitoring.survey import *
