"""An import path of releases up to 0.3.0, kept for compatibility. Their commands import this to wrap a late error."""

from sotbus.display.layout import wrapped as wrapped
