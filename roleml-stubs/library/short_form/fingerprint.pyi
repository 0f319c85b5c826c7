from roleml.library.prediction.fingerprint import *
