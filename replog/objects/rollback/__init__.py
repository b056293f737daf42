"""Undoes what a failed command, or a query, has changed."""
