"""The only place that calls application code.

A hook may raise, return the wrong type or run for a long time, and none of this may stop the node.
Every outcome becomes a result, an error for the caller, or a log line. A command's result is the
same on every node.
"""

from replog.replica.application.failures import Failures
from replog.replica.application.hooks import Application

__all__ = ["Application", "Failures"]
