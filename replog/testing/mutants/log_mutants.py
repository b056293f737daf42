"""Bugs below the consensus: in the log, the hard state and the recovery."""

from __future__ import annotations

from replog.testing.mutants.kills import CRASHES, Scenario, Seed
from replog.testing.mutants.log_scenarios import (
    acknowledged_batch_loses_a_sector_like_a_torn_one,
    bit_flips_in_the_middle_of_the_last_segment,
    crashes_come_inside_an_installation,
    crashes_leave_whole_entries_behind_a_torn_one,
    entry_is_appended_while_a_sync_ends,
    power_fails_after_a_failed_sync,
    power_fails_after_a_rollover,
)
from replog.testing.mutants.planting import Edit, Mutant

_CODEC = "replog.wal.format.codec"

LOG: tuple[Mutant, ...] = (
    Mutant(
        name="no sync of the directory after replacing the hard state",
        breaks="the rename of the hard state is not made durable",
        edits=(Edit("replog.storage.hard_state", "store", "fs.sync_dir(directory)", "pass"),),
        kills=(Seed(profile="crash-loop", seed=2, breaks=("S6", "S14")),),
    ),
    Mutant(
        name="no sync of the directory after making a segment",
        breaks="a new segment's name is not made durable",
        edits=(Edit("replog.wal.segment", "publish", "fs.sync_dir(directory)", "pass"),),
        kills=(Scenario(power_fails_after_a_rollover, ("S14",)),),
    ),
    Mutant(
        name="no sync at all",
        breaks="entries are acknowledged from the page cache",
        edits=(Edit("replog.wal.log", "Log.sync_written", "self._append_position.file.sync()", "pass"),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S14",)),),
    ),
    Mutant(
        name="sync retried after an error",
        breaks="a failed sync is retried, and its success is trusted",
        edits=(
            Edit(
                "replog.wal.log",
                "Log.sync_written",
                'raise self._fail(error, "sync") from error',
                "self._append_position.file.sync()",
            ),
        ),
        kills=(Scenario(power_fails_after_a_failed_sync, ("S14",)),),
    ),
    Mutant(
        name="what a failed sync left in memory is believed",
        breaks="a reopened log reads the page cache instead of the disk",
        edits=(Edit("replog.wal.opening", "_forget_lost_writes", "file.drop_cache()", "pass"),),
        kills=(Scenario(power_fails_after_a_failed_sync, ("S14",)),),
    ),
    Mutant(
        name="checksum over data only",
        breaks="the checksum does not cover an entry's length, so zeros parse as entries",
        edits=(
            Edit(_CODEC, "_Heads.__missing__", "codec.crc(head)", "0"),
            Edit(_CODEC, "Codec._scan_mixed", "crc(buffer[position:end])", "crc(buffer[data_start:end])"),
            Edit(_CODEC, "Codec._scan_run", "self.crc(buffer[position:stop])", "self.crc(buffer[data_start:stop])"),
            Edit(_CODEC, "Codec._scan_run", "self.crc(buffer[position:data_start])", "0"),
        ),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("S14",)),),
        caches=((_CODEC, "codec_of"),),
    ),
    Mutant(
        name="completions out of order",
        breaks="data written during a sync counts as durable after it",
        edits=(
            Edit(
                "replog.wal.log",
                "Log.sync_written",
                "self._durable = target",
                "self._durable = self._append_position.next_sequence",
            ),
        ),
        kills=(Scenario(entry_is_appended_while_a_sync_ends, ("S14",)),),
    ),
    Mutant(
        name="stops at the first bad entry in the middle",
        breaks="corruption in the last segment is treated as the end of the log",
        edits=(
            Edit(
                "replog.wal.recovery.torn_write",
                "classify_bad_entry",
                "return Found.BAD_ENTRY",
                "return Found.FILE_ENDS",
            ),
        ),
        kills=(Scenario(bit_flips_in_the_middle_of_the_last_segment, ("S14",)),),
    ),
    Mutant(
        name="torn write not zeroed",
        breaks="data after a truncation point remains, and may be parsed as entries again",
        edits=(Edit("replog.wal.recovery.apply", "cut_and_zero", "file.truncate(offset)", "pass"),),
        kills=(Scenario(crashes_leave_whole_entries_behind_a_torn_one, (CRASHES,)),),
    ),
    Mutant(
        name="maybe_promised dropped",
        breaks="a node whose log recovery cut forgets what it may have promised",
        edits=(
            Edit(
                "replog.storage.opening",
                "_record_truncation_bound",
                "if promised > stored.maybe_promised:",
                "if False:",
            ),
        ),
        kills=(Scenario(acknowledged_batch_loses_a_sector_like_a_torn_one, ("S4",)),),
    ),
    Mutant(
        name="segments released before the hard state is synced",
        breaks="the log is adapted to an installed snapshot without the marker that lets recovery finish it",
        edits=(
            Edit(
                "replog.storage.hard_state",
                "changed",
                "installing=(meta.index, meta.term), ",
                "installing=None, ",
            ),
        ),
        kills=(Scenario(crashes_come_inside_an_installation, (CRASHES,)),),
    ),
)
