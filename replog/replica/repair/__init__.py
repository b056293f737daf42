"""Repairs a corrupt log or snapshot from the other members, with or without a leader.

After Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage* (FAST 2018). Start at
`coordinator`. The storage's part is `replog.storage.corruption`.
"""
