"""The owner task of a group: it takes what has come, and carries a turn out."""
