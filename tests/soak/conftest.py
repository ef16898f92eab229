"""The soak test boots the guests of the lab."""

from lab.conftest import lab_tools

__all__ = ["lab_tools"]
