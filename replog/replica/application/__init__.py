"""The only place that calls code of the application.

An application may raise, return another type, or take long. None of this may end a node. So
whatever a hook does becomes one of three things here: a result, an error for the caller, or a line
in the log. A command's result is the same on every node.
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
