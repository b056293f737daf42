"""`cluster/compose.sh` on a host whose Python is too old for replog, or that has none."""

import signal

import pytest

from tests.containers.compose import NODES

pytestmark = [pytest.mark.containers, pytest.mark.timeout(900)]


@pytest.fixture
def path(tmp_path):
    (tmp_path / "python3").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "python3").chmod(0o700)
    return f"PATH={tmp_path}:$PATH"


def test_keys_output_and_failures_pass_between_the_host_and_the_container(compose, path, tmp_path):
    key = f'"{tmp_path}/ann\'s key"'
    public = compose.shell(f"{path} cluster/compose.sh keygen {key}").strip()
    assert (tmp_path / "ann's key").stat().st_mode & 0o777 == 0o600

    compose.shell(f"{path} cluster/compose.sh backup create /backups/relayed.rbk --recipient {public}")

    assert "relayed.rbk" in compose.shell(
        f"{path} cluster/compose.sh backup list /backups/relayed.rbk --identity {key}"
    )
    with pytest.raises(AssertionError, match=r"(?s)exit code 1.*has a leader"):
        compose.shell(f"{path} cluster/compose.sh recover")


def test_an_interrupted_upgrade_says_how_to_continue(compose, path):
    with compose.background("sh", "-c", f"export {path}; exec cluster/compose.sh upgrade --no-build 2>&1") as script:
        assert any("Checking which nodes" in line for line in script.stdout)
        script.send_signal(signal.SIGTERM)
        rest = script.stdout.read()

    assert (script.returncode, "unfinished" in rest) == (1, True), rest
    compose.wait_healthy(*NODES)
