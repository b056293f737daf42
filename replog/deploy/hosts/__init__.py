"""Runs a Compose cluster on several machines, through SSH and Docker's own remote support.

Unlike the rest of `replog.deploy`, this package needs an installed replog, since it issues
certificates on the operator's machine.
"""
