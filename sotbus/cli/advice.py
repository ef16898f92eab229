"""An import path of release 0.3.0, kept for compatibility. Its ``send`` imports this after waiting for its input."""

from sotbus.comm.session.advice import for_answer as for_answer
