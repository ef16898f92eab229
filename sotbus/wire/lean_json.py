"""A public import path for two names that :mod:`sotbus.lean_json` defines."""

from sotbus.lean_json import Decoder, encode_string

__all__ = ["Decoder", "encode_string"]
