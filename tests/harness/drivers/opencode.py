"""Drive opencode."""

from harness.drivers.extended import Extended


class Opencode1(Extended):
    NAME, PROGRAM = "opencode1", "opencode"


class Opencode2(Extended):
    NAME, PROGRAM = "opencode2", "opencode"
