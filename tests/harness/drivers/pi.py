"""Drive Pi."""

from harness.drivers.extended import Extended


class Pi(Extended):
    NAME = PROGRAM = "pi"
