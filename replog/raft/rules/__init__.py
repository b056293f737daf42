"""The rules of Raft, as functions of a `State`, one for each message, tick or request.

Start with `roles`, the table of role transitions. `terms` filters messages by term, and
`RaftCore.receive` dispatches the rest.
"""
