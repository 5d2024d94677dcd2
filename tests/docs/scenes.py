"""What the examples of the pages need in order to run as tests. The pages show only what a user would write."""

from typing import NamedTuple


class Scene(NamedTuple):
    """The surroundings of one example. Code is in the example's language, and is dedented."""

    before: str = ""
    """Code in front of the example. It prepares znodes, and defines the application's own names."""

    after: str = ""
    """Code behind the example. It checks the result, or cleans up."""

    stand_in: tuple[str, str] | None = None
    """A text in the commands of a console example, such as a time of day, and the text that runs in its place."""

    prints: str = ""
    """Text in the output of a Python example. `...` stands for anything."""

    is_endless: bool = False
    """Whether the Python example is killed when it has printed that text."""


GOOD_TIME = "14:30", "$(cat good-time)"

SCENES: dict[str, dict[str, Scene]] = {
    "coord/docs/guides/command-line.md": {
        "/bakery/opens": Scene(after="coord rm -r --yes /bakery"),
        "coord watch /mode": Scene("coord put /mode slow; coord put /mode fast; coord rm /mode"),
        "coord queue list /newsletter": Scene(
            "coord put --parents --sequence /newsletter/items/item-100- 'to: ada'", "coord rm -r --yes /newsletter"
        ),
        "tee store.json": Scene("coord put --parents /store/timeout 30"),
        "--dry-run": Scene("sed -i s/30/45/ store.json"),
        "/staging/store": Scene(after="coord rm -r --yes /store /staging"),
    },
    "coord/docs/guides/history.md": {
        "coord history /locks/invoices": Scene("coord lock /locks/invoices --name night-shift -- true"),
        "coord history /checkout": Scene(
            """
            coord put --parents /checkout/timeout 30
            sleep 1; date +%T > good-time
            coord put /checkout/timeout 3
            coord put /checkout/debug on
            """,
            stand_in=GOOD_TIME,
        ),
        "coord get /checkout": Scene(stand_in=GOOD_TIME),
        "coord export /checkout": Scene(stand_in=GOOD_TIME),
    },
    "coord/docs/reference/protocol.md": {"socket.create_connection": Scene(prints="/ exists")},
}
"""The scenes by the page, and by a text that only one example of that page contains."""
