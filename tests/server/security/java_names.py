"""Process that prints names as Java does: `python -m tests.server.security.java_names`. It reads one name in hex per
line."""

import sys


def main() -> None:
    """Answer until standard input ends. The texts are printed in hex, because they may contain line breaks."""
    import jpype

    jpype.startJVM("-Xmx64m", "-XX:-UsePerfData")
    principal = jpype.JClass("javax.security.auth.x500.X500Principal")
    to_bytes = jpype.JArray(jpype.JByte)
    for line in sys.stdin:
        text = str(principal(to_bytes(bytes.fromhex(line))).getName())
        sys.stdout.write(text.encode().hex() + "\n")


if __name__ == "__main__":
    main()
