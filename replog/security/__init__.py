"""mTLS identities, the certificate authority, revocation and the audit log.

Start with `identity`. This package opens no connections: `replog.net` does, and passes in the
peer's certificate.

Internal: not part of the public API.
"""
