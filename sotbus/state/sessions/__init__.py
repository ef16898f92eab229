"""The sessions, subagents and services that this node knows.

Begin with :mod:`.directory`, which resolves and lists them. It combines the tables of :mod:`.instances`,
:mod:`.subagents` and :mod:`.services` with the registry of handles (:mod:`.registry_view`). :mod:`.reconciler` keeps
the sessions in step with the records that their hooks write.
"""
