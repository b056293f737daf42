"""The evidence that only a change of the application's code needs.

- `provisional`: records which commands other code has applied, and compares the result with a peer
- `whole_digest`: the evidence that two versions of the code have built the same state
"""
