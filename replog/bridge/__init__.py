"""The bridge from nodes and clients to `replog.objects`, which it loads only on demand.

`access` has the methods that both offer for replicated objects. `caller` turns such a call into a
command or a query, and sends it through the interface in `requests`.

Internal: not part of the public API.
"""
