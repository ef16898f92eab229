"""The ``nfs`` plugin: a comm folder that several boxes share (docs/shared-folders.md). Start at :mod:`.hooks`."""
