"""Recognizes the built-in state machines by their data and names, to explain a mix-up.

A node needs this for the kinds that it does not run, so it can be part of no service.

Internal: not part of the public API.
"""
