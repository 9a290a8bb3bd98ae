"""Finds the command blocks of the manual, so that the guest runs them as they are written."""

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def blocks(page: str) -> list[str]:
    text = (ROOT / "docs" / page).read_text()
    return [textwrap.dedent(script) for script in re.findall(r"^ *```sh\n(.*?)^ *```$", text, re.MULTILINE | re.DOTALL)]


def block(page: str, text: str) -> str:
    """Returns the one block of `page` that contains `text`."""
    (found,) = [script for script in blocks(page) if text in script]
    return found
