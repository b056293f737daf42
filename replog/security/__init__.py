"""Who somebody is, by their certificate, and how certificates are made.

Begin with `identity`. Nothing here opens a connection: `replog.net` does, and hands in what the
other end has shown.

Internal: not part of the public API.
"""
