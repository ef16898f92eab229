"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.wire.frames import MAX_BLOB_BYTES, MAX_DEPTH, MAX_FRAME_BYTES, Decoder, Frame, FrameError, encode

__all__ = ["MAX_BLOB_BYTES", "MAX_DEPTH", "MAX_FRAME_BYTES", "Decoder", "Frame", "FrameError", "encode"]
