"""Crash recovery and corruption detection, in three separate steps.

1. `inspect` reads everything and changes nothing. `torn_write` and `leftovers` distinguish
   interrupted writes from corruption.
2. `decisions` is the table that maps each finding to an action. Start reading there.
3. `apply` cleans up after a crash. It runs only without corruption, so a refused log is untouched.
"""
