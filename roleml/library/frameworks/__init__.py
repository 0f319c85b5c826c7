"""The kinds of model, which `table.py` lists. Their descriptions import none of their packages.

Keras, Lightning, scikit-learn and Hugging Face have a folder each. For example, `keras/model.py` is the
wrapper that trains. `keras/framework.py` declares its arguments, and says how to recognise, wrap, describe,
store and load such a model. `torch_modules.py` does that for plain torch modules, whose wrapper is
`library/models/torch/wrapped.py`.
"""
