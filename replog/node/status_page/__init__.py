"""The status page, served at `/`.

`page.html` is self-contained. `feed` sends it one sample per second, which `view` builds from the
statuses of this node and the other members. Nothing runs while no page is open.
"""
