"""Runs each call of a replicated object as a transaction, from cluster version 17 on.

The *stored* state consists of plain values, which the application's code never gets. A call runs on
a *working copy*, whose containers copy a value when they first hand it out, and record what the
call has touched. When the call ends, only the touched values are compared with the stored ones. A
command's differences are checked and stored. Those of a query or a failed command are dropped.

`layouts` and `values` take values apart, copy and compare them. `tracking`, `mappings`, `sequences`
and `sets` are the working copy, which `heaps` and `validation` open to compiled code, and whose
scans `assignments` makes cheap. `commit` and `annotations` store a call's changes, and `savepoints`
undo an inner command. `workspace` runs the calls, `variation` refuses those that depend on the
machine, and `handles` direct the application's instances to the workspace. `executor` puts them
together, with the help of `reach`.
"""
