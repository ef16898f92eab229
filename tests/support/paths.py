"""Folders of the repository."""

from pathlib import Path

SUPPORT = Path(__file__).resolve().parent
TESTS = SUPPORT.parent
VECTORS = TESTS / "vectors"
ROOT = TESTS.parent
