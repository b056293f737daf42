"""The README's commands, figures and picture. `test_doc_samples.py` runs its example."""

import html
import re

from cluster.tools.recording import PAUSE_SECONDS_MAX, Line, draw
from tests import ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", README, re.DOTALL)


def test_the_first_two_commands_start_from_nothing_and_stand_on_a_line_of_their_own() -> None:
    first, second = blocks("sh")[:2]

    for command in (first, second):
        assert command.count("\n") == 1
        assert command.startswith("python3 -m venv .venv && .venv/bin/pip install ")
    assert first.strip().endswith("python -m cluster demo")
    assert "-m pytest" in second


def test_continuous_integration_finds_the_test_command_in_the_readme() -> None:
    pattern = re.search(r"grep -m1 -E '([^']+)' README.md", (ROOT / ".ci" / "run").read_text(encoding="utf-8"))
    assert pattern is not None

    found = [line for line in README.splitlines() if re.match(pattern[1].replace("^", ""), line)]

    assert found == [blocks("sh")[1].strip()]


def test_it_is_one_page() -> None:
    assert len(README.splitlines()) <= 100


def test_the_picture_is_of_a_demo_that_held() -> None:
    (name,) = re.findall(r"!\[[^]]+\]\(([^)]+\.svg)\)", README)
    words = html.unescape((ROOT / name).read_text(encoding="utf-8")).replace("\xa0", " ")

    assert "python -m cluster demo" in words
    assert re.search(r"acknowledged writes lost\s+│\s+0 │", words)
    assert "It held:" in words


def test_a_recording_shows_its_lines_one_after_the_other_without_long_pauses() -> None:
    picture = draw([Line(0.5, "one"), Line(60.0, "\x1b[1mtwo\x1b[0m")])

    assert ">one<" in picture
    assert ">two<" in picture
    assert re.findall(r"1ms ([0-9.]+)s", picture) == ["0.50", f"{0.5 + PAUSE_SECONDS_MAX:.2f}"]
