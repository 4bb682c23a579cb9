"""Makes users' text fit to be shown. Django's templates and format_html() escape it."""

import codecs
import re

from django.utils.html import format_html

# Control characters are invisible, and those for the direction of writing would reorder the text around them.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
_BINARY_BYTES = 256
_KEPT_OF_ERROR = 1000


def _visible(text: str) -> str:
    return _CONTROLS.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def one_line(text: str, limit: int) -> str:
    """The result has at most `limit` characters, and ends with an ellipsis if it is cut."""
    line = _visible(text[: limit + 1].replace("\n", " "))
    return line if len(line) <= limit else line[: limit - 1] + "…"


def both_ends(name: str, limit: int) -> str:
    """Like one_line(), but it cuts the middle, because long names often differ only at their end."""
    line = _visible(name.replace("\n", " "))
    end = limit // 3
    return line if len(line) <= limit else f"{line[: limit - end - 1]}…{line[-end:]}"


def error_block(error: str, limit: int) -> str:
    """Returns HTML for an error. Its whole length is not known if outbox has cut it."""
    if len(error) == _KEPT_OF_ERROR:
        return _with_note(error, f"Only the first {_KEPT_OF_ERROR:,} characters of an error are stored.")
    return block(error[:limit], len(error))


def count(number: int) -> str:
    return "1 message" if number == 1 else f"{number:,} messages"


def block(start: str, length: int) -> str:
    """Returns HTML for the start of a text, whose whole has this length."""
    return _with_note(start, _cut_note(len(start), length, "characters"))


def bytes_block(start: bytes, length: int) -> str:
    """Returns HTML for the start of a body that is not JSON."""
    try:
        # A cut can fall inside a character.
        text = codecs.getincrementaldecoder("utf-8")().decode(start, final=len(start) == length)
    except UnicodeDecodeError:
        text = None
    if text is not None and "\0" not in text:
        return _with_note(text, _cut_note(len(start), length, "bytes"))
    shown = start[:_BINARY_BYTES]
    return _with_note(shown.hex(" "), f"Binary, shown in hexadecimal. {_cut_note(len(shown), length, 'bytes')}")


def _cut_note(shown: int, length: int, unit: str) -> str:
    return f"Cut short: these are the first {shown:,} of {length:,} {unit}." if shown < length else ""


def _with_note(text: str, note: str) -> str:
    heading = format_html("<em>{}</em>", note) if note else ""
    html: str = format_html('{}<pre class="outbox-text">{}</pre>', heading, _visible(text))
    return html
