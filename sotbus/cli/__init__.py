"""The ``sotbus`` command.

Begin with :mod:`.commands`, whose table names the module of each command. That is usually ``NAME.py``, and it holds
both the arguments (``declare_NAME``) and the action (``run_NAME``). :mod:`.main` imports only the command that runs.
The other modules are shared parts, such as :mod:`.arguments` and :mod:`.output`. :mod:`.screen` is ``sotbus top``.
"""
