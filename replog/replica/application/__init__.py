"""The only place that calls application code.

A hook may raise, return the wrong type or run for a long time, and none of this may stop the node.
Every outcome becomes a result, an error for the caller, or a log line. A command's result is the
same on every node.
"""

from replog.replica.application.failures import Failures, guarded
from replog.replica.application.hooks import Application
from replog.replica.application.queries import Answer, Steps, answers_of, as_exception, first_answers_of, start_answers

__all__ = [
    "Answer",
    "Application",
    "Failures",
    "Steps",
    "answers_of",
    "as_exception",
    "first_answers_of",
    "guarded",
    "start_answers",
]
