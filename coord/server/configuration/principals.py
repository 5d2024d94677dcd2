"""The rules that turn a Kerberos principal into the user name that ACLs of the scheme `sasl` contain.

A principal is `NAME@REALM` or `NAME/HOST@REALM`. As in ZooKeeper's `KerberosName`, the first rule that applies gives
the *short name*. There are two kinds of rules, which Hadoop and MIT Kerberos call `auth_to_local`:

    DEFAULT                         applies to the principals of the default realm, and gives NAME
    RULE:[2:$1@$0](.*@OLD)s/@.*//   applies to principals with 2 parts for which `NAME@REALM` matches `.*@OLD`, and
                                    gives that text after the substitution; $0 is the realm, and $2 the host

The user name is the short name, followed by the host and the realm unless the settings remove them.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

_PRINCIPAL: Final = re.compile(r"([^/@]+)(?:/([^/@]+))?@([^/@]+)")
_RULE: Final = re.compile(r"\s*(?:DEFAULT|RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?)\s*")
_PARAMETER: Final = re.compile(r"\$(\d+)")


@dataclass(frozen=True, slots=True)
class PrincipalRule:
    """A rule of the form `RULE:[parts:template](condition)s/old/new/g`."""

    parts: int
    """Number of parts that a principal must have before its realm."""

    template: str
    condition: re.Pattern[str]
    old: re.Pattern[str]

    new: str
    """Replacement of `old`, in the syntax of `re.sub`."""

    is_global: bool
    """Whether each match of `old` is replaced, and not only the first."""

    def short_name(self, realm: str, parts: Sequence[str]) -> str | None:
        """Return the short name of a principal; None if the rule does not apply to the principal."""
        if len(parts) != self.parts:
            return None

        parameters = (realm, *parts)
        text = _PARAMETER.sub(lambda found: parameters[int(found[1])], self.template)
        if not self.condition.fullmatch(text):
            return None
        return self.old.sub(self.new, text, count=0 if self.is_global else 1)


def _translate_escape(found: re.Match[str]) -> str:
    """Translate a group reference or an escaped character of a Java replacement text to Python's syntax."""
    if found[2]:
        return rf"\g<{found[2]}>"
    return found[1].replace("\\", r"\\")


def parse_rules(text: str) -> list[PrincipalRule | None]:
    """Parse rules that are separated by white space. None stands for DEFAULT. Raises `ValueError`."""
    rules: list[PrincipalRule | None] = []
    while text:
        found = _RULE.match(text)
        if found is None:
            raise ValueError(f"{text.strip()!r} is not a rule")
        parts, template, condition, old, new, flag = found.groups()
        text = text[found.end() :]
        if parts is None:  # the rule is DEFAULT
            rules.append(None)
            continue

        if any(int(number) > int(parts) for number in _PARAMETER.findall(template)):
            raise ValueError(f"{template!r} names a part that a principal with {parts} parts does not have")

        # In Java's replacements, $1 is a group, and a backslash quotes the next character.
        new = re.sub(r"\\(.)|\$(\d)", _translate_escape, new or "")
        try:
            pattern = re.compile(old or "")
            pattern.sub(new, "")  # checks the replacement
            accepted = re.compile(".*" if condition is None else condition)
        except re.error as error:
            raise ValueError(f"{found[0].strip()!r}: {error}") from None
        rules.append(PrincipalRule(int(parts), template, accepted, pattern, new, is_global=flag is not None))
    return rules


@dataclass(frozen=True, slots=True)
class UserNames:
    """The settings that decide the user name of a principal."""

    rules: Sequence[PrincipalRule | None]
    default_realm: str
    remove_host: bool
    remove_realm: bool

    def map_to_user(self, principal: str) -> str:
        """Return the user name. A principal for which no rule gives a simple name keeps its full name, so that a user
        of another realm cannot take the name of a local user.

        >>> names = UserNames(parse_rules("DEFAULT"), "HERE", remove_host=True, remove_realm=True)
        >>> names.map_to_user("kafka/a.example@HERE"), names.map_to_user("kafka/a.example@THERE")
        ('kafka', 'kafka/a.example@THERE')
        """
        found = _PRINCIPAL.fullmatch(principal)
        if found is None:
            return principal

        name, host, realm = found.groups()
        short = self._short_name(realm, (name, host) if host else (name,))
        if not short or "/" in short or "@" in short:
            return principal

        user = short
        if host and not self.remove_host:
            user += f"/{host}"
        if not self.remove_realm:
            user += f"@{realm}"
        return user

    def _short_name(self, realm: str, parts: Sequence[str]) -> str | None:
        """Return the short name from the first rule that applies, or None. A rule of None stands for DEFAULT."""
        for rule in self.rules:
            if rule is None and realm == self.default_realm:
                return parts[0]
            if rule is not None and (short := rule.short_name(realm, parts)) is not None:
                return short
        return None
