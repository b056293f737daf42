"""An event log whose index cycles within the run.

Retention removes the index of 524,288 records at a time, and the run appends fewer.
"""

from replog.events import EventLogService, index


def event_log():
    index.BUCKET_RECORDS = 1 << 15
    return EventLogService()
