"""Start, submit and cancel jobs, and read their logs. This runs in the caller's process; the node only tracks jobs.

Begin with :mod:`.control`, which starts a command under :mod:`.supervisor`. :mod:`.submission` hands a job to a batch
system instead.
"""
