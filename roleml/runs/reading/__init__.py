"""The one reading of a run: from its folder to its typed result, which all displays only format."""
