"""The root of the exception hierarchy."""


class ReplogError(Exception):
    """Base class of replog's exceptions."""
