"""Secrets belong to the release, whichever clone deploys it."""

import json
from pathlib import Path

import pytest

from replog.deploy import release_secrets
from replog.deploy.engine import Engine
from replog.deploy.host import Failure, Host

FILE = Path(".replog/secrets.env")


def secrets(operator, *names):
    """Return the value of each secret, which all three nodes must have."""
    found = [[*operator.world.settings(name).values()] for name in names]
    assert [values == values[:1] * 3 for values in found] == [True] * len(names)
    return [values[0] for values in found]


@pytest.fixture
def deployed(operator):
    FILE.write_text("TOKEN=current\nKEY=k\n")
    operator("upgrade")
    return operator


def test_a_file_adds_and_changes_secrets_and_removes_none(deployed):
    FILE.write_text("KEY=rotated\nNEW=n\n")

    output = deployed("upgrade")

    assert secrets(deployed, "TOKEN", "KEY", "NEW") == ["current", "rotated", "n"]
    assert ("adds NEW; changes KEY" in output, "keep TOKEN" in output, "rotated" in output) == (True, True, False)


@pytest.mark.parametrize("line", ["replace gamma delta", "restore s3://bucket"])
@pytest.mark.long
def test_a_clone_without_secrets_starts_nodes_with_those_of_the_release(deployed, line):
    FILE.write_text("")

    deployed(line)

    assert secrets(deployed, "TOKEN") == ["current"]


@pytest.mark.long
def test_a_removal_is_explicit(deployed):
    assert "still sets KEY" in deployed.refusal("upgrade --remove-secret KEY")
    FILE.write_text("")
    assert "no secret KYE. They have TOKEN, KEY" in deployed.refusal("upgrade --remove-secret KYE")

    deployed("upgrade --remove-secret KEY")

    assert secrets(deployed, "TOKEN", "KEY") == ["current", None]
    FILE.write_text("KEY=k\n")
    assert "--reuse-secret KEY" in deployed.refusal("upgrade")


@pytest.mark.long
def test_an_outdated_clone_does_not_bring_back_a_rotated_secret(deployed):
    FILE.write_text("TOKEN=rotated\n")
    deployed("upgrade")
    FILE.write_text("TOKEN='current'\n")

    assert "--reuse-secret TOKEN" in deployed.refusal("upgrade")
    deployed("restore s3://bucket")
    assert secrets(deployed, "TOKEN") == ["rotated"]

    deployed("upgrade --reuse-secret TOKEN")
    assert secrets(deployed, "TOKEN") == ["current"]


@pytest.mark.parametrize("code", ["first", "crashes"])
@pytest.mark.long
def test_a_rollback_returns_to_the_secrets_of_its_release(deployed, code):
    FILE.write_text("TOKEN=wrong\nNEW=n\n")
    Path("code").write_text(code)
    deployed.attempt("upgrade")

    assert "secrets.env in NEW, TOKEN" in deployed("rollback")

    assert secrets(deployed, "TOKEN", "KEY", "NEW") == ["current", "k", None]
    deployed.deploy("corrected")  # a rollback retires no value
    assert secrets(deployed, "TOKEN", "NEW") == ["wrong", "n"]


@pytest.mark.long
def test_the_secrets_that_an_earlier_replog_has_deployed_are_kept(deployed):
    known_to_it = ("number", "image", "image_name", "settings", "variables", "time", "is_finished")
    for path in deployed.world.directory.glob("*/store/*/*/releases/*.json"):
        path.write_text(json.dumps({key: json.loads(path.read_text())[key] for key in known_to_it}) + "\n")
    FILE.write_text("KEY=rotated\n")

    deployed("upgrade")
    assert secrets(deployed, "TOKEN", "KEY") == ["current", "rotated"]
    deployed("rollback")
    assert secrets(deployed, "TOKEN", "KEY") == ["current", "k"]


@pytest.mark.long
def test_a_secret_is_on_no_command_line_and_goes_with_its_image(deployed, monkeypatch):
    output, lines = Engine.output, []

    def recording(engine, *words, **options):
        lines.append(" ".join(words))
        return output(engine, *words, **options)

    def holders():
        records = deployed.world.directory.glob("alpha/store/*/*/releases/*")
        return [path.stat().st_mode & 0o777 for path in records if "hunter2" in path.read_text()]

    monkeypatch.setattr(Engine, "output", recording)
    FILE.write_text("TOKEN=hunter2\n")
    printed = deployed("upgrade") + deployed("history --json")
    assert ("hunter2" in printed + "".join(lines), holders()) == (False, [0o600])

    FILE.write_text("TOKEN=rotated\n")
    for code in ("second", "third", "fourth"):
        deployed.deploy(code)
    assert holders() == []


@pytest.mark.long
def test_a_secret_that_the_backup_refuses_does_not_replace_one_that_works(operator):
    Host().append("replog.env", "REPLOG_BACKUP_TO=s3://bucket\n")
    FILE.write_text("AWS_SECRET_ACCESS_KEY=good\n")
    operator("upgrade")
    FILE.write_text("AWS_SECRET_ACCESS_KEY=stale\n")

    assert "SignatureDoesNotMatch" in operator.refusal("upgrade")
    assert secrets(operator, "AWS_SECRET_ACCESS_KEY") == ["good"]
    operator("upgrade --no-check")
    operator("upgrade")  # a backup that is already broken blocks nothing
    assert secrets(operator, "AWS_SECRET_ACCESS_KEY") == ["stale"]


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_values_keep_the_meaning_that_compose_gives_them(tmp_path, monkeypatch, newline):
    lines = (
        "# a comment",
        "",
        'export A = "a b" # why',
        "B=b#1 # why",
        "PEM='one",
        "C=two'",
        r'D="\n$X"',
        "E=",
        "F",
        "G",
    )
    (path := tmp_path / "secrets.env").write_text("\n".join(lines), encoding="utf-8-sig", newline=newline)
    monkeypatch.setenv("F", "it's $5")

    found = release_secrets.read(Host(), str(path))

    expected = {"A": "'a b'", "B": "'b#1'", "PEM": "'one\nC=two'", "D": r'"\n$X"', "E": "", "F": '"it\'s \\$5"'}
    assert found == expected
    assert release_secrets.resolved(found, {"A": "other", "D": "plain"}) == expected | {"D": "plain"}


@pytest.mark.parametrize("line", ["KEY='hunter2", "hunter2 KEY", 'KEY="hunter2"x'])
def test_a_line_that_is_no_assignment_is_named_without_its_text(tmp_path, line):
    (path := tmp_path / "secrets.env").write_text(f"A=1\n{line}\n")

    with pytest.raises(Failure, match="line 2 of") as raised:
        release_secrets.read(Host(), str(path))

    assert "hunter2" not in str(raised.value).replace(str(path), "")
