"""Finds the shell blocks of the manual, so that tests run them as they are written."""

import re
import textwrap

from e2e.lab.tools import ROOT

HEADING_OR_BLOCK = re.compile(r"^#+ (?:\d\. )?([^\n]+)$|^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def page_text(page: str) -> str:
    """Returns the text of `page`, followed by that of its subpages. The subpages of `recovery.md` are `recovery/*.md`."""
    path = ROOT / "docs" / page
    return "".join(file.read_text() for file in (path, *sorted(path.with_suffix("").glob("*.md"))))


def blocks(*pages: str) -> dict[str, str]:
    """Returns each shell block of `pages` and their subpages by its heading and its number below that heading, as in `Restore the cluster 2`."""
    found, heading, number = {}, "", 0
    for title, language, script in HEADING_OR_BLOCK.findall("".join(map(page_text, pages))):
        if title:
            heading, number = title, 0
        elif language == "sh":
            number += 1
            assert f"{heading} {number}" not in found, f"two headings are called {heading}"
            found[f"{heading} {number}"] = textwrap.dedent(script)
    return found
