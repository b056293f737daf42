"""What a crash or a bad disk leaves in a log's directory, and what is done about it.

Three steps that never mix:

1. `inspect` reads everything and changes nothing. `torn_write` and `leftovers` tell an interrupted
   write from damage.
2. `decisions` is the table of all cases: what each thing means, and what is done. Begin there.
3. `apply` clears away what a crash has left. It is reached only if nothing is damaged. So a log
   that is refused was not touched.
"""
