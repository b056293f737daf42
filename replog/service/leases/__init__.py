"""The holder's side of a lease, shared by the locks and jobs of objects and the store's lock.

- `keeper`: renews a lease, and detects its loss
- `stalls`: tells for how long the cluster time has stood still
- `blocks`: tracks the `with` blocks of several tasks or threads
- `tasks`: runs calls that must outlive their callers
"""
