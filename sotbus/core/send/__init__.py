"""The send pipeline, which takes a message to its mailbox or to another node.

Start at :meth:`sotbus.core.send.pipeline.Pipeline.send`, which runs these stages:

1. Recognise a repeat. :mod:`.repeats` finds an earlier send with the same message ID or key.
2. Resolve. :mod:`.resolving` finds the mailbox and its node.
3. Admit. :mod:`.admission` applies the recipient's mutes, and :mod:`.late_mail` checks mail that has waited. The
   sender's rate limit is charged before resolving, or here for a message to many (:mod:`.paid_copies`).
4. Deliver. :mod:`.dispatching` chooses between a link and a mailbox. :mod:`.deliveries` has the line written; for a
   handle, it uses the plugins' deliveries (hook ``sotbus_delivery``).
5. Publish. The "filed" event reaches :mod:`.counters`, :mod:`.waiters` and the schedule of :mod:`sotbus.core.wake`.

The other modules can wait for a second reading. :mod:`.held` keeps mail for unreachable nodes. :mod:`.deadlines`,
:mod:`.questions` and :mod:`.awaited` serve messages whose sender waits for a reply.
"""
