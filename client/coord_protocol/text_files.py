"""Text files that users write, such as settings, profiles and passwords."""

from pathlib import Path


class NotUtf8(ValueError):
    """A file has another encoding. The message quotes nothing from the file, which may contain passwords."""


def read_text(path: Path) -> str:
    """Return the text of a UTF-8 file, without a byte order mark. Raises `OSError` or `NotUtf8`."""
    try:
        return path.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError:
        raise NotUtf8("expected UTF-8 text, but the file has another encoding; save it as UTF-8") from None
