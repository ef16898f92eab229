"""The checks of ``sotbus doctor`` that change nothing, with a module for each subject.

A check is a function that returns a :class:`~sotbus.admin.doctor.check.Check`. List a new one in
:mod:`sotbus.admin.doctor.checkup`.
"""
