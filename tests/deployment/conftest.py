from tests.fault.conftest import make_cluster  # noqa: F401
