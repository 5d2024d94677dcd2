"""The user names of Kerberos principals, and the errors without the package gssapi."""

import sys
from pathlib import Path

import pytest

from coord.server.configuration.principals import UserNames, parse_rules
from coord.server.configuration.settings import ConfigError, KerberosSettings
from coord.server.security.kerberos import check_keytab
from coord_client import connect


@pytest.mark.parametrize(
    ("remove_host", "remove_realm", "expected"),
    [(False, False, "a/h@HERE"), (True, False, "a@HERE"), (False, True, "a/h"), (True, True, "a")],
)
def test_host_and_realm_are_removed_on_request(remove_host: bool, remove_realm: bool, expected: str) -> None:
    assert UserNames(parse_rules("DEFAULT"), "HERE", remove_host, remove_realm).map_to_user("a/h@HERE") == expected


@pytest.mark.parametrize(
    ("rules", "principal", "expected"),
    [
        ("DEFAULT", "a@THERE", "a@THERE"),
        ("DEFAULT", "a/b/c@HERE", "a/b/c@HERE"),
        ("DEFAULT", r"a\@b@HERE", r"a\@b@HERE"),
        ("RULE:[1:$1@$0](.*@THERE)s/@.*// DEFAULT", "a@THERE", "a"),
        ("RULE:[1:$1@$0](.*@THERE)s/@.*// DEFAULT", "a@THERE.NOT", "a@THERE.NOT"),
        ("RULE:[1:$1@$0](.*@THERE)s/@.*//\nDEFAULT", "a/h@HERE", "a"),
        ("RULE:[2:$1;$2](.*;admin)s/(.*);.*/$1-admin/", "a/admin@THERE", "a-admin"),
        ("RULE:[1:$1]s/a/b/", "aa@HERE", "ba"),
        ("RULE:[1:$1]s/a/b/g", "aa@HERE", "bb"),
        ("RULE:[1:$1@$0] DEFAULT", "a@HERE", "a@HERE"),
    ],
)
def test_first_rule_that_applies_gives_the_name(rules: str, principal: str, expected: str) -> None:
    assert UserNames(parse_rules(rules), "HERE", remove_host=True, remove_realm=True).map_to_user(principal) == expected


async def test_missing_package_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("gssapi", "gssapi.exceptions"):
        monkeypatch.setitem(sys.modules, name, None)

    with pytest.raises(ConfigError, match="pip install gssapi"):
        check_keytab(KerberosSettings(Path("keytab")))
    with pytest.raises(ValueError, match="pip install gssapi"):
        async with connect("127.0.0.1:1", auth=[("kerberos", "zookeeper")]):
            pass
