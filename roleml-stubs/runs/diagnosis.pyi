from roleml.monitoring.diagnosis import *
