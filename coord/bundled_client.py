"""The wheel's copy of the client library, and the check that an installed `coord-client` has the same code.

coord cannot depend on `coord-client`, because an installer would fetch an unrelated package of that name from PyPI. Its
wheel has a copy in the directory `coord_bundled` instead, which `coord.pth` adds to `sys.path` behind `site-packages`.
So each file belongs to one distribution, and an installed `coord-client` takes precedence.
"""

from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

BUNDLE: Final = Path(__file__).parents[1] / "coord_bundled"
"""Does not exist in a checkout or an editable installation."""


class WrongClient(ImportError):
    """The client library that Python finds is missing, or is not the one that coord was built with."""


@cache
def check_client() -> None:
    """Raise `WrongClient` unless `import coord_client` loads the bundled copy, or the same code from another place.

    coord uses the client's private modules, and all commits between two releases have the same version number. So only
    the source shows whether a client fits.
    """
    if not BUNDLE.is_dir():
        return
    for package in "coord_client", "coord_protocol":
        spec = find_spec(package)
        if spec is None or spec.origin is None:
            raise WrongClient(
                f"{package} is not on sys.path, because Python has not read {BUNDLE.with_name('coord.pth')}; "
                "install coord-client from the same commit as coord"
            )
        found, bundled = Path(spec.origin).parent, BUNDLE / package
        if found != bundled and not _has_same_modules(found, bundled):
            raise WrongClient(
                f"the client library in {found} is not the one that this coord was built with; "
                "install coord and coord-client from the same commit, "
                "or run `pip uninstall coord-client` to use coord's own copy"
            )


def _has_same_modules(found: Path, bundled: Path) -> bool:
    try:
        return all(_source(found / module.relative_to(bundled)) == _source(module) for module in bundled.rglob("*.py"))
    except FileNotFoundError:
        return False


def _source(module: Path) -> bytes:
    return module.read_bytes().replace(b"\r\n", b"\n")  # git converts the line ends on Windows
