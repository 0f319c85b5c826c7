"""The memory that large models need."""
