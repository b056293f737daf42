"""gRPC over HTTP/2: methods by their path, messages out of data, a status at the end.

`GrpcMethods.serve` is given to an HTTP/2 connection. A method has one request and one reply
(`UnaryCall`), or messages in both directions (`replog.net.streams.Stream`).

An answer is headers, messages, and trailers with the status
(https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).
"""

from replog.net.grpc.methods import GrpcMethods
from replog.net.grpc.status import seconds_of
from replog.net.grpc.streaming import Converse
from replog.net.grpc.unary import Answer, UnaryCall

__all__ = ["Answer", "Converse", "GrpcMethods", "UnaryCall", "seconds_of"]
