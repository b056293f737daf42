"""The private keys that replog writes stay out of the user's repository."""

import subprocess

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from replog.security.pem import write_keys


@pytest.mark.parametrize("has_rules", [False, True])
def test_git_ignores_a_key_and_nothing_else(tmp_path, has_rules):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / "app.py").touch()
    if has_rules:
        (tmp_path / ".gitignore").write_text("*.log")
        (tmp_path / "old.log").touch()

    for name in ("tls.key", "ca.key", "ca.key"):
        write_keys(str(tmp_path / name), [ec.generate_private_key(ec.SECP256R1())])

    listed = subprocess.check_output(["git", "ls-files", "--others", "--exclude-standard"], cwd=tmp_path, text=True)
    assert listed.split() == [".gitignore", "app.py"]
    assert (tmp_path / ".gitignore").read_text().count("ca.key") == 1
