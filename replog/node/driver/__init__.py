"""The owner task, which drives a replica, with its inbox, clock and disk threads.

A *turn* is one pass of the owner: take a batch of inputs, then carry out the replica's effects.
"""
