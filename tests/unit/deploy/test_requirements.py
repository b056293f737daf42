"""No requirement of a project makes pip fetch replog."""

import pytest

from replog.deploy import requirements


@pytest.mark.parametrize(
    ("line", "kept"),
    [
        ("replog", "replog"),
        ("Replog[s3] >=0.16, <1", "replog[s3]>=0.16, <1"),
        ("replog[speed] @ git+https://example.com/x/fork.git@v1", "replog[speed]"),
        ("replog@file:///wheels/replog-0.16.0-py3-none-any.whl ; os_name == 'posix'", "replog ; os_name == 'posix'"),
        ("git+https://example.com/x/replog.git@main", "replog"),
        ("git+ssh://git@example.com/x/replog.git@feature/one", "replog"),
        ("-e git+https://example.com/x/fork.git@abc#egg=replog[age]", "replog[age]"),
        ("-e ../replog  # a checkout", "replog"),
        ("-e /home/ann/replog[speed]", "replog[speed]"),
        ("./vendor/replog-0.16.0-py3-none-any.whl[s3]", "replog[s3]"),
        ("vendor/replog-0.16.0-py3-none-any.whl", "replog"),
        ("replog==0.16.0 \\\n    --hash=sha256:00", None),
        ("-e .", "."),
    ],
)
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-8", "\r")])
def test_a_requirement_on_replog_loses_its_source(tmp_path, line, kept, encoding, newline):
    (path := tmp_path / "requirements.txt").write_text(f"{line}\nflask\n", encoding=encoding, newline=newline)

    assert requirements.read_lines(path) == [*filter(None, [kept]), "flask"]


@pytest.mark.parametrize(
    "line",
    [
        "replog-tools==1",
        "replogger @ https://example.com/replog",
        "git+https://example.com/replog/tools.git",
        "git+https://example.com/x/my-replog.git",
        "git+https://example.com/x/replog.git#egg=tools&subdirectory=tools",
        "./replog_tools-1.0-py3-none-any.whl",
        "--extra-index-url https://example.com/replog",
    ],
)
def test_other_requirements_stay(line):
    assert requirements.without_source_of_replog(line) == line


def test_included_files_are_rewritten_too(tmp_path):
    (tmp_path / "more").mkdir()
    (tmp_path / "requirements.txt").write_text("-r more/base.txt\n")
    (tmp_path / "more/base.txt").write_text("replog @ git+https://example.com/replog\n-r ../requirements.txt\n")

    requirements.rewrite(tmp_path / "requirements.txt")

    assert (tmp_path / "more/base.txt").read_text() == "replog\n-r ../requirements.txt\n"
