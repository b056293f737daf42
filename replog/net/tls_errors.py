"""Why two ends do not believe each other, in words that say what to do.

OpenSSL names the reason, but not whose certificate it is about, or what would help.
"""

from __future__ import annotations

import ssl
from typing import Final

from replog.security.finding import nearby
from replog.text.escaping import quote

_THEIRS: Final = {
    9: "its certificate does not count yet: compare the clocks of both machines",
    10: "its certificate has ended: renew it there (`replog cert renew`)",
    26: "it shows the certificate of a client, and not that of a node",
    62: "its certificate is not that of a node of replog",
}
"""By OpenSSL's code for what is wrong with the other end's certificate."""
_THEIRS_UNKNOWN: Final = (
    "its certificate is from another authority than this end believes (ca.crt): it is a node of another cluster, "
    "or its authority was replaced. Use a certificate that was made for its cluster, or the new ca.crt"
)
_OURS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know the authority of the certificate that was shown to it: "
    "use one that was made for this cluster",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the certificate that was shown to it has ended: renew it (`replog cert renew`)",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it refuses the certificate that was shown to it; `replog cert show` may say why",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "the certificate that was shown to it is for another purpose",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it refuses the certificate that was shown to it; "
    "`replog cert show` may say why",
}
"""By the alert with which the other end refuses."""
SPEAKS_PLAIN_TEXT: Final = "it speaks plain text, and no TLS: ask it without a certificate (--certificates '')"


def needs_certificate() -> str:
    """What to do where a client has shown none.

    One that was made here may be for another cluster. So it is named, and not used by itself.
    """
    found = nearby()
    if not found:
        return (
            "it answers only who shows a certificate: name yours with --certificates DIR or REPLOG_CERTIFICATES, "
            "in a program with tls="
        )
    return (
        f"it answers only who shows a certificate: there is one in {found}, to use with "
        f"--certificates {quote(found)} or REPLOG_CERTIFICATES={quote(found)}"
    )


def explain_tls_error(error: BaseException | None) -> str:
    """What `error` means for the end that has connected; empty: it is about something else."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _THEIRS.get(error.verify_code, _THEIRS_UNKNOWN)
    if not isinstance(error, ssl.SSLError):
        return ""
    if error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return SPEAKS_PLAIN_TEXT
    return _OURS.get(error.reason or "", "")
