"""Tells a user who starts a data directory with the wrong kind of state machine."""
