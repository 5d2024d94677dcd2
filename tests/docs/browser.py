"""Build the site, and open it in Debian's Chromium. As a program, this module takes screenshots of a built site:

uv run --group docs python -m tests.docs.browser --phone --dark index concepts/locks
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from tests.docs.reader import SITE

PHONE_WIDTH: Final = 360
DESKTOP_WIDTH: Final = 1400

OFFLINE: Final = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-first-run",
    "--no-pings",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND",
)
"""Options that keep Chromium from using the network."""


def build(source: Path, output: Path) -> subprocess.CompletedProcess[str]:
    """Build the pages in `source` with the site's settings. The build fails if it uses the network."""
    program = (
        "import sys; from sphinx.cmd.build import main\n"
        "def refuse(event, arguments):\n"
        "    if event in ('socket.connect', 'socket.getaddrinfo'): sys.exit(f'uses the network: {arguments}')\n"
        "sys.addaudithook(refuse); sys.exit(main(sys.argv[1:]))"
    )
    command = [sys.executable, "-c", program, "-q", "-W", "-E", "-c", str(SITE), str(source), str(output)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@contextmanager
def chromium() -> Iterator[Any]:
    """Start Chromium without a window, and yield selenium's driver."""
    from selenium import webdriver

    browser, driver = shutil.which("chromium"), shutil.which("chromedriver")
    assert browser, "run `apt-get install chromium`"
    assert driver, "run `apt-get install chromium-driver`"  # without a path, selenium would download a driver
    options = webdriver.ChromeOptions()
    options.binary_location = browser
    for option in ("--headless", "--disable-dev-shm-usage", *OFFLINE):
        options.add_argument(option)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # Chromium refuses to use its sandbox as root
    with webdriver.Chrome(options, webdriver.ChromeService(driver)) as started:
        started.implicitly_wait(30)
        yield started


def show(browser: Any, page: Path, *, width: int = DESKTOP_WIDTH, height: int = 900, dark: bool = False) -> None:
    """Open an HTML file on a screen with the given size in pixels. `dark`: whether the system prefers dark colours."""
    screen = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    browser.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
    scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
    motion = {"name": "prefers-reduced-motion", "value": "reduce"}  # a click misses while the page scrolls smoothly
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [scheme, motion]})
    browser.get(page.resolve().as_uri())


@click.command()
@click.argument("pages", nargs=-1, required=True)
@click.option("--site", type=click.Path(exists=True, path_type=Path), default=SITE / "_build", help="The built site.")
@click.option("--phone", is_flag=True, help="Use the width of a phone.")
@click.option("--dark", is_flag=True, help="Use the dark mode.")
@click.option("--height", default=1600, show_default=True, help="Height of the screen in pixels.")
def screenshots(pages: tuple[str, ...], site: Path, phone: bool, dark: bool, height: int) -> None:
    """Save a screenshot of each of PAGES in the folder `screenshots` of the built site, and print its path."""
    (site / "screenshots").mkdir(exist_ok=True)
    with chromium() as browser:
        for page in pages:
            show(
                browser, site / f"{page}.html", width=PHONE_WIDTH if phone else DESKTOP_WIDTH, height=height, dark=dark
            )
            file = site / "screenshots" / f"{page.replace('/', '-')}{'-phone' * phone}{'-dark' * dark}.png"
            browser.save_screenshot(file)
            print(file)


if __name__ == "__main__":
    screenshots()
