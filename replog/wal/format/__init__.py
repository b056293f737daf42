"""The frames behind a segment's header, encoded and verified a batch at a time.

::

    | length 1..10 | data | checksum 4 or 8 |        little-endian

The checksum is over the encoded length and the data.

An entry's sequence number is nowhere. It is the first sequence of its segment + its position. Zeros
are no frame, because the checksum of a zero length is not zero. So the zeros behind the last entry
of a preallocated segment need no mark.

Nothing is done per entry that C can do per batch:

* Encoding: the encoded length and its checksum are looked up by length. The rest is one `join`.
* Verifying: the checksum over a whole good frame, its own checksum included, is always the same
  number (the residue). So one call verifies a frame.
* Frames of one length are found by comparing their length bytes in strides. They are then sliced
  and checked by list functions.
"""

from replog.wal.format.codec import FRAME_OVERHEAD_BYTES_MAX, Codec, Packer, Scan, Stop, codec_of

__all__ = ["FRAME_OVERHEAD_BYTES_MAX", "Codec", "Packer", "Scan", "Stop", "codec_of"]
