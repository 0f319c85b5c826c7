"""The accuracy and the cost of the library's methods."""
