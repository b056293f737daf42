"""The SQL functions that Django and SQLAlchemy add to SQLite, in a form that the nodes can run.

Commands have them from cluster version 14 on, and their results are rules of that version. A result
follows from the arguments, or from the statement's clock and seed, and not from a node's settings.
The version of Python can matter to `REGEXP`, and is part of the code version.
"""
