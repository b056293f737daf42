"""The benchmarks: ``python -m cluster bench``.

Begin with `run`: it starts three nodes and puts `load` on them. The other benchmarks yield Markdown
`tables`. `sections` lists the published ones, and `publish` runs them and writes the `pages`.
"""
