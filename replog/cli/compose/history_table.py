"""The output of `replog compose history`."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from replog.cli.output import console, print_result, say
from replog.cli.rendering import new_table, print_table
from replog.deploy.history import Release


def print_history(releases: Sequence[Release], kept_images: Collection[str], *, as_json: bool) -> None:
    if as_json:
        rows = [
            {
                "release": each.number,
                "time": each.time,
                "operator": each.operator,
                "commit": each.commit,
                "dirty": each.is_dirty,
                "image": each.image,
                "image_kept": each.image in kept_images,
                "outcome": each.outcome,
                "returns_to": each.returns_to or None,
                "event": each.event or None,
            }
            for each in releases
        ]
        print_result(as_json, {"releases": rows})
    elif not releases:
        say("No release is recorded yet. The next `upgrade` records the present one too.")
    else:
        table = new_table("release", "time (UTC)", "by", "commit", "outcome", right=("release",), wraps="by")
        for each in releases:
            action = each.event or (f"rollback to {each.returns_to}" if each.returns_to else "")
            notes = [*filter(None, [each.outcome, action])]
            notes += ["image deleted"] if each.image and each.image not in kept_images else []
            commit = (each.commit[:12] or "-") + (" dirty" if each.is_dirty else "")
            table.add_row(
                str(each.number), each.time[:19].replace("T", " "), each.operator or "-", commit, ", ".join(notes)
            )
        print_table(console(), table)
