"""Drive Hermes."""

from harness.drivers.extended import Extended


class Hermes(Extended):
    NAME = PROGRAM = "hermes"
