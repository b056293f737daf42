"""The frames that follow a segment's header, encoded and verified in batches.

    | length 1..10 | data | checksum 4 or 8 |        little-endian

The checksum covers the encoded length and the data. Sequence numbers are implicit: the segment's
first sequence plus the entry's position. Zeros are never a valid frame, because the checksum of a
zero length is not zero, so a preallocated segment needs no end marker.

Per-entry work is pushed into C wherever possible:

* Encoding looks up the encoded length and its checksum in a cache; the rest is one `join`.
* The CRC of a valid frame, including its checksum, is a constant (the residue), so one call
  verifies it.
* Runs of equal-length frames are found by strided comparison, then sliced and verified in bulk.
"""

from replog.wal.format.codec import FRAME_OVERHEAD_BYTES_MAX, Codec, Packer, Scan, Stop, codec_of

__all__ = ["FRAME_OVERHEAD_BYTES_MAX", "Codec", "Packer", "Scan", "Stop", "codec_of"]
