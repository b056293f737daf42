"""Attaches a state machine's services (`replog.service`) to its node."""
