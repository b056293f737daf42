"""The only place that calls application code.

A hook may raise, return the wrong type or run for a long time, and none of this may stop the node.
Every outcome becomes a result, an error for the caller, or a log line. A command's result is the
same on every node.

`Application` has a part for each job: `commands`, `checkpoints`, `saver` and `loader` call the
state machine. `start_progress`, `restore_progress` and `code_change` track how far a start, a
restore and a change of code have come.
"""

from replog.replica.application.application import Application
from replog.replica.application.failures import Failures

__all__ = ["Application", "Failures"]
