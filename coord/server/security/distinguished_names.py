"""Convert the subject of a certificate to the text that ZooKeeper uses in ACLs: `x509:CN=alice,OU=ops,O=Example`.

The text must be identical to the result of Java's `X500Principal.getName()`, because ACLs compare strings. It follows
RFC 2253: the last part comes first, nine attributes are written by name, and all others as numbers with `#` and the
value in hex.

Releases of Java disagree on two legacy encodings: BMPString, and non-ASCII bytes outside of a UTF8String. Java 17.0.15
reads both as UTF-8, and so does this module. Java 17.0.21 reads them as UTF-16 and Latin-1.

The hex value consists of the value's encoded bytes. Neither `SSLObject.getpeercert` nor common certificate libraries
return these bytes, so this module has a small DER parser. The parser is used only for certificates that OpenSSL has
parsed. It also reads their period of validity, which `ssl` returns only after a successful handshake.
"""

import re
from collections.abc import Iterator
from datetime import datetime
from typing import Final

_NAMES: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}

# DER tags (X.690, section 8).
_EXPLICIT_VERSION: Final = 0xA0
_UTC_TIME: Final = 0x17
_TEXTS: Final = frozenset({0x0C, 0x13, 0x14, 0x16, 0x1B, 0x1E})
"""UTF8String, PrintableString, T61String, IA5String, GeneralString, BMPString: the types that Java converts to text."""

_SPECIAL: Final = re.compile(r'[,=+<>#;"\\]')
_BLANKS: Final = " \r"


def read_subject(certificate: bytes) -> str:
    """Return the subject of a certificate in DER format; "" if the subject is empty. Raises `ValueError` if the
    certificate is not in DER."""
    _serial, _algorithm, _issuer, _validity, subject, *_ = _read_fields(certificate)
    return name_of(subject)


def read_issuer(certificate: bytes) -> str:
    """Return the name of the CA that has signed a certificate, in the format of `read_subject`."""
    _serial, _algorithm, issuer, *_ = _read_fields(certificate)
    return name_of(issuer)


def read_public_key(certificate: bytes) -> bytes:
    """Return the encoded public key of a certificate. It identifies a CA also after a renewal."""
    _serial, _algorithm, _issuer, _validity, _subject, key, *_ = _read_fields(certificate)
    return key


def read_period(certificate: bytes) -> tuple[int, int]:
    """Return the start and the end of a certificate's validity, in seconds since 1970. Raises `ValueError` if the
    certificate is not in DER."""
    _serial, _algorithm, _issuer, validity, *_ = _read_fields(certificate)
    start, end = (_decode_time(tag, content.decode()) for tag, content, _ in _split_der(validity))
    return start, end


def _read_fields(certificate: bytes) -> list[bytes]:
    """Return the fields of a TBSCertificate (RFC 5280, section 4.1), without the version."""
    (_, whole, _), *_ = _split_der(certificate)
    (_, signed, _), *_ = _split_der(whole)
    return [content for tag, content, _ in _split_der(signed) if tag != _EXPLICIT_VERSION]


def _decode_time(tag: int, text: str) -> int:
    """Decode a time (RFC 5280, section 4.1.2.5).

    >>> _decode_time(_UTC_TIME, "700102000000Z"), _decode_time(0x18, "20500101000000Z")
    (86400, 2524608000)
    """
    if tag == _UTC_TIME:  # a two-digit year, from 1950 to 2049
        text = ("19" if text >= "50" else "20") + text
    return int(datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp())


def name_of(subject: bytes) -> str:
    """Convert a Name (RFC 5280, section 4.1.2.4), given without its header, to text."""
    names = ["+".join(_format_attribute(pair) for _, pair, _ in _split_der(part)) for _, part, _ in _split_der(subject)]
    return ",".join(reversed(names))


def _format_attribute(pair: bytes) -> str:
    """Convert one attribute of a name to the text `TYPE=VALUE`."""
    (_, oid, _), (tag, value, encoded) = _split_der(pair)
    number = _decode_oid(oid)
    name = _NAMES.get(number)
    if name is not None and tag in _TEXTS:
        try:
            return f"{name}={_escape(value.decode())}"
        except UnicodeDecodeError:
            # Java can replace such bytes with U+FFFD, so that Ren\xe9 and Ren\xe8 become the same name. This module
            # writes them in hex instead.
            pass
    return f"{name or number}=#{encoded.hex()}"


def _escape(text: str) -> str:
    r"""Escape a value as RFC 2253, section 2.4 requires.

    >>> print(_escape(" Smith, J."))
    \ Smith\, J.
    """
    text = _SPECIAL.sub(r"\\\g<0>", text)

    # Blanks are escaped only at the start and at the end.
    inner = text.strip(_BLANKS)
    before, _, after = text.partition(inner) if inner else (text, "", "")
    leading = "".join(f"\\{blank}" for blank in before)
    trailing = "".join(f"\\{blank}" for blank in after)
    text = leading + inner + trailing
    return text.replace("\0", r"\00")


def _decode_oid(oid: bytes) -> str:
    """Decode an object identifier (X.690, section 8.19).

    >>> _decode_oid(bytes.fromhex("2a864886f70d010901"))
    '1.2.840.113549.1.9.1'
    """
    # Each byte adds seven bits to a number. The high bit is set in all but the number's last byte.
    numbers = []
    number = 0
    for byte in oid:
        number = number << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(number)
            number = 0

    # The first number packs two components, as 40 * first + second. The first component is at most 2.
    both, *others = numbers
    first = min(both // 40, 2)
    return ".".join(map(str, (first, both - 40 * first, *others)))


def _split_der(data: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Split a sequence of DER values. Yield tag, content, and the complete encoding of each."""
    start = 0
    while start < len(data):
        tag = data[start]
        length = int.from_bytes(data[start + 1 : start + 2])
        if tag & 0x1F == 0x1F or length == 0x80:
            raise ValueError("a certificate's subject cannot contain a multi-byte DER tag or a value without a length")

        begin = start + 2
        if length > 0x80:  # long form: the low bits count the following bytes that hold the length
            begin += length - 0x80
            length = int.from_bytes(data[start + 2 : begin])
        end = begin + length
        if end > len(data):
            raise ValueError("a DER value is longer than its container")
        yield tag, data[begin:end], data[start:end]
        start = end
