"""Explains TLS failures. OpenSSL says neither whose certificate failed nor how to fix it."""

from __future__ import annotations

import ssl
from typing import Final

from replog.security.discovery import nearby
from replog.text.escaping import quote

_THEIRS: Final = {
    9: "peer certificate is not yet valid: compare the clocks of both machines",
    10: "peer certificate has expired: renew it there (`replog cert renew`)",
    26: "peer presented a client certificate instead of a node certificate",
    62: "peer certificate is not a replog node certificate",
}
"""Problems with the server's certificate, by OpenSSL's verification code."""
_THEIRS_UNKNOWN: Final = (
    "peer certificate is not signed by a trusted CA (ca.crt): the node belongs to another cluster, "
    "or its CA was replaced. Use a certificate issued for its cluster, or the new ca.crt"
)
_OURS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "server does not trust the CA of our certificate: use one issued for this cluster",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "server rejected our certificate as expired: renew it (`replog cert renew`)",
    "SSLV3_ALERT_BAD_CERTIFICATE": "server rejected our certificate; `replog cert show` may say why",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "server rejected our certificate: it is for another purpose",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "server rejected our certificate; `replog cert show` may say why",
}
"""Problems with our certificate, by the server's alert."""
SPEAKS_PLAIN_TEXT: Final = "server uses plain text, not TLS: connect without a certificate (--certificates '')"


def needs_certificate() -> str:
    """The message for a client that presented no certificate.

    A certificate found nearby may belong to another cluster, so it is only suggested.
    """
    found = nearby()
    if not found:
        return (
            "server requires a client certificate: pass one with --certificates DIR or REPLOG_CERTIFICATES, "
            "or with tls= in Python"
        )
    return (
        f"server requires a client certificate: there is one in {found}; pass it with "
        f"--certificates {quote(found)} or REPLOG_CERTIFICATES={quote(found)}"
    )


def explain_tls_error(error: BaseException | None) -> str:
    """Explain `error` from the client's side; empty if it is not a known TLS failure."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _THEIRS.get(error.verify_code, _THEIRS_UNKNOWN)
    if not isinstance(error, ssl.SSLError):
        return ""
    if error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return SPEAKS_PLAIN_TEXT
    return _OURS.get(error.reason or "", "")
