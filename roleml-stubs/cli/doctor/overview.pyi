from roleml.runs.diagnosis import *
