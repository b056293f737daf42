"""An HTTP/2 server (RFC 9113), mainly for gRPC.

`connection` implements the protocol, `streams` one request and its response, and `headers` HPACK.
Requests are handled by `replog.net.grpc`, or else by the HTTP/1.1 handler (`pages`).
"""
