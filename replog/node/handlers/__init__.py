"""The RPC handlers of a node: `log` for applications, `admin` for operators, and gRPC `health`.

They call `replog.node.group.Group`, except for what `interfaces` lists.
"""
