"""Lets a node act as an earlier release, so that a test can have the data which that one wrote.

A real node serves only from `OLDEST_SERVED_VERSION` on. In a test that uses this module, a node
with a lower `cluster_version_max` serves at that version, and waits for every member before it
raises the version. Its log then has the entries that the rules of old versions exist for.
"""

from contextlib import contextmanager
from functools import wraps
from unittest.mock import patch

from replog import config
from replog.cluster_version import NEWEST_VERSION, OLDEST_SERVED_VERSION, VERSION_2, VERSION_5
from replog.replica.admission.admission import Admission
from replog.replica.capabilities import Capabilities


@contextmanager
def allowing_old_versions():
    """Yield a set. A node that starts while its id is in there acts so at any version."""
    initialize, begin_term, names = Capabilities.__init__, Admission.begin_term, set()

    def as_earlier_release(capabilities, node, *arguments):
        initialize(capabilities, node, *arguments)
        if node.cluster_version_max < OLDEST_SERVED_VERSION or node.node_id in names:
            capabilities.oldest_served = VERSION_2
            capabilities.last_offer_of = capabilities.version_of

    @wraps(begin_term)  # a mutant of the original is planted in its place
    def begin_term_as_earlier_release(admission, term):
        if admission.claims._capabilities.supported_version() < VERSION_5:  # these mint no history
            admission.identity._timeline.has_lost_id = True
        return begin_term(admission, term)

    with (
        patch.object(Admission, "begin_term", begin_term_as_earlier_release),
        patch.dict(config._RANGES, cluster_version_max=(VERSION_2, NEWEST_VERSION)),
        patch.object(Capabilities, "__init__", as_earlier_release),
    ):
        yield names
