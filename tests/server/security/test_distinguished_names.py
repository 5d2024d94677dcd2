"""Subjects of certificates as text. They must be identical to Java's, because ZooKeeper's ACLs contain them."""

import datetime
import random
import subprocess
import sys

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from coord.server.security.distinguished_names import name_of, read_subject

CN, O, EMAIL, UID = "550403", "55040a", "2a864886f70d010901", "0992268993f22c640101"  # noqa: E741
UTF8, NUMBER, PRINTABLE, LATIN, IA5, BMP = 0x0C, 0x02, 0x13, 0x14, 0x16, 0x1E

Pair = tuple[str, int, bytes]


def der(tag: int, content: bytes) -> bytes:
    length = len(content)
    return bytes((tag, length) if length < 0x80 else (tag, 0x82, *length.to_bytes(2))) + content


def name(*parts: list[Pair]) -> bytes:
    """Return the content of a Name."""
    return b"".join(
        der(0x31, b"".join(der(0x30, der(6, bytes.fromhex(oid)) + der(tag, value)) for oid, tag, value in part))
        for part in parts
    )


@pytest.mark.parametrize(
    ("subject", "text"),
    [
        (name([(O, UTF8, b"Example")], [(CN, PRINTABLE, b"alice")]), "CN=alice,O=Example"),
        (name([(CN, UTF8, b"alice"), (UID, UTF8, b"7")]), "CN=alice+UID=7"),
        (name([(EMAIL, IA5, b"a@b")], [(CN, UTF8, b"a")]), "CN=a,1.2.840.113549.1.9.1=#1603614062"),
        (name([(CN, UTF8, b' Smith, "J" <#1+1=2; \\>\0 ')]), r"CN=\ Smith\, \"J\" \<\#1\+1\=2\; \\\>\00\ "),
        (name([(CN, UTF8, "Zoë 😀".encode())]), "CN=Zoë 😀"),
        (name([(CN, NUMBER, b"\7")]), "CN=#020107"),
        (name([(CN, UTF8, b"x" * 300)]), f"CN={'x' * 300}"),
        (name([(CN, UTF8, b"")]), "CN="),
        (name(), ""),
    ],
)
def test_names_equal_java_texts(subject: bytes, text: str) -> None:
    """The texts were printed by Java 17."""
    assert name_of(subject) == text


def test_names_with_invalid_bytes_stay_different() -> None:
    """Java 17.0.15 replaces the invalid byte of each name with U+FFFD, so each client would pass the other's ACLs."""
    assert name_of(name([(CN, LATIN, b"Ren\xe9")])) == "CN=#1404" + b"Ren\xe9".hex()
    assert name_of(name([(CN, LATIN, b"Ren\xe9")])) != name_of(name([(CN, LATIN, b"Ren\xe8")]))


@pytest.mark.parametrize(
    ("tag", "value", "text"),
    [(LATIN, "é".encode(), "CN=é"), (IA5, "é".encode(), "CN=é"), (BMP, "ab".encode("utf-16-be"), r"CN=\00a\00b")],
)
def test_legacy_string_types_are_read_as_utf_8(tag: int, value: bytes, text: str) -> None:
    """Java 17.0.15 prints these texts. Java 17.0.21 prints `Ã©` and `ab`."""
    assert name_of(name([(CN, tag, value)])) == text


def random_name(rng: random.Random) -> bytes:
    """Return a name on which all releases of Java agree: no BMPString, and only ASCII outside of a UTF8String."""

    def pair() -> Pair:
        oid = rng.choice([CN, O, EMAIL, UID, "550404", "550406", "550407", "550408", "550409", "55040b", "2a0304"])
        tag = rng.choice([UTF8, UTF8, PRINTABLE, LATIN, IA5, 0x12, 0x1A, 0x1B, 0x1C])
        letters = ' \r\n\t\0,=+<>#;"\\ab' + ("é😀" if tag == UTF8 else "")
        return oid, tag, "".join(rng.choices(letters, k=rng.randrange(8))).encode()

    return name(*([pair() for _ in range(rng.choice([1, 1, 1, 2]))] for _ in range(rng.randrange(5))))


@pytest.mark.needs("java", "ci group")
def test_random_names_equal_java_output() -> None:
    rng = random.Random(1)
    subjects = [random_name(rng) for _ in range(2000)]

    lines = "".join(f"{der(0x30, subject).hex()}\n" for subject in subjects)
    command = [sys.executable, "-m", "tests.server.security.java_names"]
    java = subprocess.run(command, input=lines, capture_output=True, text=True, check=True, timeout=60)

    texts = [bytes.fromhex(line).decode() for line in java.stdout.split("\n")]
    assert [name_of(subject) for subject in subjects] == texts[:-1]


def certificate_of(subject: x509.Name) -> bytes:
    """Return a certificate in DER format."""
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), x509.random_serial_number())
    signed = builder.not_valid_before(now).not_valid_after(now + datetime.timedelta(1)).sign(key, hashes.SHA256())
    return signed.public_bytes(Encoding.DER)


def test_subject_is_read_from_a_certificate() -> None:
    alice = x509.Name(
        [x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Example"), x509.NameAttribute(NameOID.COMMON_NAME, "alice")]
    )
    assert read_subject(certificate_of(alice)) == "CN=alice,O=Example"
    assert read_subject(certificate_of(x509.Name([]))) == ""


@pytest.mark.ci
def test_damaged_certificate_raises_only_value_error() -> None:
    """OpenSSL has checked all certificates before, but invalid data must still cause only a `ValueError`."""
    rng = random.Random(1)
    whole = certificate_of(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "alice")]))
    refused = 0
    for _ in range(5000):
        damaged = bytearray(whole[: rng.randrange(len(whole))] if rng.random() < 0.2 else whole)
        for _ in range(rng.randrange(4)):
            if damaged:
                damaged[rng.randrange(min(120, len(damaged)))] = rng.randrange(256)
        try:
            read_subject(bytes(damaged))
        except ValueError:
            refused += 1
    assert refused
