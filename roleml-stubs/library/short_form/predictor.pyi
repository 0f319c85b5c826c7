from roleml.library.prediction.predictor import *
