"""The loops that run an application's functions in the background: `lead`, `work` and `watch`.

`supervisor` restarts them, and ends them with their node or client. `functions` runs the
application's code. `replog.blocking.loops` runs that code in threads instead.
"""
