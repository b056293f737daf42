"""Runs the test suite of Django itself on the backend, with SQLite as the control."""
