"""Callers that are waiting for the result of a proposal or a read."""
