"""Reads a project's requirements, and makes those on replog refer to the installed one."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from replog.deploy.project_text import read_text

_BY_NAME: Final = re.compile(r"(?i)replog\s*(?P<extras>\[[^\]]*\])?\s*(?P<rest>$|[@;(<>=!~].*|--.*)")
_LOCATION: Final = re.compile(r"(?P<place>[^\s#\[]+)(?P<fragment>#[^\s\[]*)?(?P<extras>\[[^\]]*\])?\S*(?P<rest>.*)")
_OWN_PLACE: Final = re.compile(r"(?i)(?:.*/)?(?:replog(?:\.git)?/?|replog-\d[^/]*\.(?:whl|tar\.gz))")
ITSELF: Final = re.compile(r"\./?(?:\[(?P<extras>[^\]]*)\])?")
"""A line that requires the project itself."""
_INCLUDE: Final = re.compile(r"(?:-[rc]|--requirement|--constraint)[\s=]*(\S.*)")


def name_of(requirement: str) -> str:
    """Return the normalized name with which a requirement begins, or else an empty string."""
    found = re.match(r"\w[\w.-]*(?=$|[\s\[(<>=!~;@])", requirement.strip())
    return re.sub(r"[-_.]+", "-", found[0]).lower() if found else ""


def _by_location(requirement: str) -> re.Match[str] | None:
    """Match a URL or a path without a name, if it leads to replog."""
    if (found := _LOCATION.fullmatch(requirement)) is None or re.match(r"[\w.-]+@", requirement):
        return None
    if fragment := re.search(r"egg=([\w.-]+)|subdirectory=", found["fragment"] or ""):
        return found if fragment[1] == "replog" else None
    path = re.sub(r"^[\w+]+://[^/]*", "", found["place"]).partition("@")[0]  # without host and revision
    return found if _OWN_PLACE.fullmatch(path) else None


def without_source_of_replog(requirement: str) -> str:
    """Drop the URL, path or hashes of a requirement on replog. Everything else stays."""
    found = _BY_NAME.fullmatch(requirement) or _by_location(requirement)
    if found is None:
        return requirement
    rest = found["rest"].strip()
    if "--hash" in rest:
        return ""  # such a file lists the requirements of the extras too
    if not rest.startswith(tuple("(<>=!~;")):
        rest = "".join(rest.partition(" ;")[1:])  # the marker after a URL
    return f"replog{found['extras'] or ''}{rest}"


def without_extras_of_replog(requirement: str) -> str:
    return re.sub(r"^replog\[[^\]]*\]", "replog", requirement)


def read_lines(path: Path) -> list[str]:
    """Return the lines of a requirements file, without comments and continuations."""
    text = re.sub(r"(?m)(^|[ \t])#.*", "", read_text(path)).replace("\\\n", " ")
    lines = (_without_editable(line.strip()) for line in text.splitlines())
    return [kept for line in lines if (kept := without_source_of_replog(line))]


def _without_editable(line: str) -> str:
    """An editable installation would point into the directory of the build."""
    target = re.sub(r"^(?:-e|--editable)[\s=]*", "", line)
    if target == line:
        return line
    target = re.sub(r"""^(["'])(.*)\1$""", r"\2", target)
    # After -e, a plain word is a directory. Without it, pip would look for that name in the index.
    return f"./{target}" if re.fullmatch(r"\w[\w.-]*(\[.*\])?\s*(;.*)?", target) else target


def rewrite(path: Path, *, including: frozenset[Path] = frozenset()) -> list[str]:
    """Apply `read_lines` to a file and to those that it includes. Returns the lines of all.

    The files also lose replog's extras, and the lines that require the project itself.
    """
    lines = read_lines(path)
    path.write_text(
        "".join(f"{without_extras_of_replog(line)}\n" for line in lines if not ITSELF.fullmatch(line)), encoding="utf-8"
    )
    including |= {path.resolve()}
    for found in list(filter(None, map(_INCLUDE.fullmatch, lines))):
        if (other := path.parent / found[1]).is_file() and other.resolve() not in including:
            lines += rewrite(other, including=including)
    return lines


def needs_other_files(line: str) -> bool:
    """Whether a line may refer to another file of the project."""
    return bool(re.search(r"^(?:[-./]|[\w.-]+/|\S+\.(?:whl|zip|gz)\b)|file:|@\s*\.|\{root", line))


def located_name(line: str) -> str:
    """Return the name of the package for which a line gives a URL or an archive, if it does."""
    found = re.search(r"^([\w.-]+)(?:\[.*\])?\s*@|egg=([\w.-]+)|([\w.]+)-\d[^/]*\.(?:whl|gz)\b", line)
    return "".join(found.groups("")) if found else ""
