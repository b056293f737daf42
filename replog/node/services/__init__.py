"""The services of a node: `log` for applications, `admin` for operators, and gRPC `health`.

`interfaces` lists what they need of the node.
"""
