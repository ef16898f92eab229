"""The bus on trio: the send pipeline, which files a message, and the wake loop, which wakes its recipient.

Read in this order:

1. :mod:`sotbus.hookspecs`: what plugins provide. A send uses their deliveries, and a wake their wakers.
2. :mod:`sotbus.core.send`: ``Pipeline.send`` has a message appended to its mailbox, and announces the "filed" event.
3. :mod:`sotbus.core.wake`: ``WakeSchedule.filed`` listens to that event, and ``WakeSteps.wake`` calls the wakers.

The pipeline only calls listeners, which :mod:`sotbus.node.wiring` subscribes, and the wake runs in another task. So a
sender never waits for a wake, and a message stays filed if the wake fails.

Plain mail skips this package: ``sotbus comm send``, even while a node runs, and a send to ``@handle`` without a node.
The command then calls the plugins' deliveries itself (:mod:`sotbus.plugin.own_delivery`), with no ID, mutes or limits.
A running node notices the new line in the inbox, and wakes the recipient as usual.
"""
