"""The wire protocol: `.proto` files, generated messages and method names.

`cluster/tools/generate_protos.py` regenerates `*_pb2.py` and `*_pb2.pyi`; CI runs it with
`--check`. There are no generated stubs: services receive and return bytes, and parse them
themselves, so that they can reject malformed input with a specific error.
"""
