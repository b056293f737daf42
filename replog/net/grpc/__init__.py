"""gRPC over HTTP/2: routing, message framing and status trailers.

`GrpcMethods.serve` handles the streams of an HTTP/2 connection. A method is unary (`UnaryCall`) or
streaming (`replog.net.streams.Stream`). `client` makes calls.

The protocol: https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md
"""

from replog.net.grpc.methods import GrpcMethods
from replog.net.grpc.status import seconds_of
from replog.net.grpc.streaming import Converse
from replog.net.grpc.unary import Answer, UnaryCall

__all__ = ["Answer", "Converse", "GrpcMethods", "UnaryCall", "seconds_of"]
