"""The account of a stored run: where its bytes and its time went."""
