"""Conversion between the paths of a client and the paths on the server, which begin with the client's chroot."""

from dataclasses import dataclass

from coord_protocol.paths import is_within, validate_path


@dataclass(frozen=True, slots=True)
class Chroot:
    """The znode that a client sees as "/".

    >>> Chroot("/app").to_server("/jobs"), Chroot("/app").to_client("/app/jobs")
    ('/app/jobs', '/jobs')
    """

    path: str = ""
    """Path of that znode on the server; "" if the client sees the whole tree."""

    def to_server(self, path: str, is_sequence: bool = False) -> str:
        """Return the server's path for a path of the client. Raises `ValueError` if `path` is invalid.

        `is_sequence`: `path` is the prefix of a sequential znode. It may end with a slash, because the server appends
        a number.
        """
        if is_sequence and isinstance(path, str):
            validate_path(f"{path}0")
        else:
            validate_path(path)

        if not self.path:
            return path
        if path == "/" and not is_sequence:
            return self.path
        return self.path + path

    def to_client(self, server_path: str) -> str:
        """Return the client's path for a path on the server. A path outside the chroot is returned unchanged."""
        if not self.path or not is_within(server_path, self.path):
            return server_path
        return server_path[len(self.path) :] or "/"
