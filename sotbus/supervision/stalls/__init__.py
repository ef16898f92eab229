"""The stall watch, which tells the person when work cannot move on (docs/unattended.md).

Begin with ``stall``, which defines a stall and the protocol of its sources, and ``watch``, which asks each source and
decides when to report. The sources are ``sessions``, ``services``, ``spawns``, ``links``, ``schedulers``, ``disk`` and
``lost_work``. ``rules`` says when a session's obstacle is a stall.
"""
