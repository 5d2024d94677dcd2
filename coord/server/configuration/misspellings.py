"""Variables that resemble a setting.

Unlike an unknown key in the file, an unknown COORD_ variable is normal, because clients and Kubernetes use the same
prefix. A variable that resembles a setting causes a warning, or an error if that setting protects the server.
"""

import logging
import re
from collections.abc import Container, Mapping
from difflib import get_close_matches
from typing import Final

from coord.server.configuration.environment import VARIABLES
from coord.server.configuration.settings import ConfigError

log = logging.getLogger("coord.server")

MIN_SIMILARITY: Final = 0.9  # difflib's ratio above which a name counts as misspelled: one letter in ten differs

_PROTECTIONS: Final = (
    *("tls.", "peer_tls.", "kerberos.", "sasl_", "super_digest"),
    *("required_auth", "closed_root", "ensemble_names", "audit_log"),
)
"""Beginnings of the keys of the settings that decide which clients and members have access, or that record it."""

_SERVICE_VARIABLE: Final = re.compile(r"_(PORT|SERVICE)(_|$)")
"""Matches the variables that Kubernetes sets for a service with a name such as coord-tls."""


def find_misspelled(environment: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the variables that resemble a setting, each with the variables that it may stand for.

    >>> find_misspelled({"COORD_REQUIRE_TLS": "true", "COORD_SERVERS": "zk1", "COORD_TLS_REQUIRE": ""})
    {'COORD_REQUIRE_TLS': ['COORD_TLS_REQUIRED']}
    """
    misspelled = {}
    for name, text in sorted(environment.items()):
        is_unknown = name.upper().startswith("COORD_") and name not in VARIABLES and not _SERVICE_VARIABLE.search(name)
        if text and is_unknown and (suggestions := _suggest_variables(name.upper())):
            misspelled[name] = suggestions
    return misspelled


def refuse_misspelled_protections(environment: Mapping[str, str], overridden: Container[str]) -> None:
    """Raise `ConfigError` with one line for each variable that resembles exactly one setting, which is a protection.

    `overridden` has the keys that are given as options. For these, the right variable would have no effect either.
    """
    problems = []
    for name, (variable, *alternatives) in find_misspelled(environment).items():
        key = VARIABLES[variable]
        if not alternatives and key.startswith(_PROTECTIONS) and key not in overridden:
            problems.append(f"{name} is not a setting: rename it to {variable}, or unset it")
    if problems:
        raise ConfigError("\n".join(problems))


def warn_of_misspelled(environment: Mapping[str, str]) -> None:
    """Log a warning for each variable that resembles a setting."""
    for name, suggestions in find_misspelled(environment).items():
        log.warning("%s is not a setting, and is ignored: did you mean %s?", name, " or ".join(suggestions))


def _suggest_variables(name: str) -> list[str]:
    # The name may only lack its table, as in COORD_ELECTION for COORD_TIMING_ELECTION.
    suffix = "." + name.removeprefix("COORD_").lower()
    if without_table := [variable for variable, key in VARIABLES.items() if key.endswith(suffix)]:
        return without_table

    # The name may have a typo, an ending that other programs use for files, or its last word at the beginning.
    *words, last_word = name.removeprefix("COORD_").split("_")
    without_ending = re.sub(r"_?(FILE|PATH)$", "", name)
    reordered = "_".join(["COORD", last_word, *words])
    if matches := get_close_matches(name, VARIABLES, n=1, cutoff=MIN_SIMILARITY):
        return matches
    if without_ending in VARIABLES:
        return [without_ending]
    return get_close_matches(reordered, VARIABLES, n=1, cutoff=MIN_SIMILARITY)
