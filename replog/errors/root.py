"""The root of the exception hierarchy."""


class ReplogError(Exception):
    """Base class of replog's exceptions."""

    def __reduce__(self) -> tuple[object, ...]:
        """Copy and unpickle without `__init__`, whose parameters are usually not `args`."""
        return type(self).__new__, (type(self), *self.args), vars(self)
