"""Rewrite the generated parts of the reference."""

from tests.docs.reference import PAGES, regenerated

if __name__ == "__main__":
    for page in PAGES:
        page.write_text(regenerated(page))
