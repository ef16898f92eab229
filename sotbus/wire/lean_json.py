"""The public name of :mod:`sotbus.lean_json`."""

from sotbus.lean_json import Decoder, encode_string

__all__ = ["Decoder", "encode_string"]
