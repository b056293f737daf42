"""The machinery that tests replog itself, on top of the simulator of `replog.testing`.

`mutants` plants bugs that the checks must find. `sweep` runs many seeds, and `shrink` reduces a
failing run. `cores` drives bare Raft cores, and `disks` tests what storage recovers after a crash.
See ``docs/internals/verification.md``, and ``python -m tests.machinery --help``.
"""
