"""A trained model with its preprocessing as one ONNX file. These modules need the extra `onnx`."""
