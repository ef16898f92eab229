"""The flags and numbers that a program passes to the Python API, converted to Python's own types.

In a training loop, ``loss < 10`` is a value of NumPy, PyTorch or the like. None of these libraries is imported here.
"""

from __future__ import annotations

import math
from contextlib import suppress
from numbers import Number
from typing import Any

from sotbus.machine.times import MAX_WHOLE_S
from sotbus.wire.message import wrong_type


def read_flag(name: str, value: object) -> bool:
    """Return the argument ``name`` as a bool. *Errors*: TypeError."""
    flag = _unwrap(value)
    if not isinstance(flag, bool):
        raise wrong_type(name, value, "bool")
    return flag


def read_seconds(name: str, value: object, expected: str = "seconds") -> float:
    """Return the argument ``name`` as an int or a float. *Errors*: TypeError, which says what was ``expected``."""
    number = _unwrap(value)
    is_number = isinstance(number, Number) and hasattr(number, "__float__")
    if not is_number or _has_time_unit(value):
        raise wrong_type(name, value, expected)
    return number if isinstance(number, int) else float(number)


def read_whole_seconds(name: str, value: object) -> int:
    """Round the optional duration ``name`` up to whole seconds; None gives 0. *Errors*: TypeError, ValueError."""
    if value is None:
        return 0
    length_s = read_seconds(name, value)
    if not 0 < length_s <= MAX_WHOLE_S:
        raise ValueError(f"{name} must be above 0 and at most {MAX_WHOLE_S}, or None; nothing was sent")
    return math.ceil(length_s)


def read_count(name: str, value: object) -> int:
    """Return the argument ``name`` as an int. *Errors*: TypeError."""
    count = _unwrap(value)
    if not isinstance(count, int):
        raise TypeError(f"{name} is {type(value).__name__}; expected int")
    return count


def _unwrap(value: Any) -> Any:
    """Return the only element of an array, a tensor or a library's scalar. Return any other value as it is."""
    with suppress(ValueError, RuntimeError):  # it has several elements
        if hasattr(value, "item"):
            return value.item()
        if hasattr(value, "__array__"):  # TensorFlow
            return value.__array__().item()
    return value


def _has_time_unit(value: object) -> bool:
    """Return whether a value is one of NumPy's times, whose element may be a count of nanoseconds."""
    dtype = getattr(value, "dtype", None)
    return getattr(dtype, "kind", "") in ("m", "M")
