"""The wake loop, which wakes idle sessions that have unread mail (sot-comm v1, Waking).

Follow a message in this order:

1. :mod:`.schedule`. The send pipeline's "filed" event calls ``WakeSchedule.filed``, which notes the mailbox and starts
   a pass of the loop. Mail that another process has appended is found by inotify or by polling.
2. :mod:`.loop`. A pass takes the sessions whose mailboxes have changed (:mod:`.changes`), and starts a task for each.
3. :mod:`.steps`. That task runs ``WakeSteps.wake``: gather the facts (:mod:`.gathering`), decide (:mod:`.decision`),
   try the wakers, and record the result (:mod:`.recording`).
4. :mod:`.wakers` has the order in which they are tried: the session's own watcher (:mod:`.watchers`), the plugins'
   wakers (hook ``sotbus_wake``), and the user's command (:mod:`.command_waker`).

A waker gets the session and a count of its unread mail. The session then reads the messages from its mailboxes.

The other modules supply facts: unread mail (:mod:`.mail`, :mod:`.backlog`), the session's status (:mod:`.status`,
:mod:`.reach`, :mod:`.foreign_rows`), its last wake (:mod:`.history`), and when to try again (:mod:`.retries`,
:mod:`.attempts`).
"""
