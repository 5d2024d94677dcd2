"""Settings of Sphinx, which builds the documentation site. In the root of the repository, run:

    uv run --group docs sphinx-build -W -E coord/docs coord/docs/_build

`-W` makes the build fail on a broken link or anchor. `-E` reads all pages again, so that it also checks the links of
pages that have not changed. Open `coord/docs/_build/index.html` in a browser; the site needs no server and no network.
"""

import sys
from pathlib import Path

from coord.version import __version__

EXTENSIONS = Path(__file__).resolve().parent / "_extensions"
sys.path.insert(0, str(EXTENSIONS))

project = "coord"
release = __version__

extensions = ["myst_parser", "sphinx_copybutton"]
extensions += ["api_reference", "name_links", "repository_links"]
exclude_patterns = ["_build"]
default_role = "literal"  # docstrings mark names with single backticks, as Markdown does

python_maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"

myst_heading_anchors = 4  # the same anchors as on GitHub, so that links work in both places

html_theme = "furo"
html_title = "coord"
html_show_copyright = False
html_copy_source = False
html_static_path = ["_static"]
html_css_files = ["site.css"]
html_search_scorer = str(EXTENSIONS / "search_scorer.js")  # Sphinx opens a relative path in the working directory

smartquotes = False  # it would turn the two hyphens of an option into a dash
copybutton_exclude = ".linenos, .gp, .go"  # Pygments' classes for line numbers, prompts and output
