from roleml.library.prediction.saved import *
