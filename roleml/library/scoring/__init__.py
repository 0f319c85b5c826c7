"""The scores of a model and their confidence intervals, from predictions or from sums over clients."""
