"""Settings of Sphinx, which builds the documentation site."""

from coord.version import __version__

project = "coord"
release = __version__

extensions = ["myst_parser", "sphinx_copybutton", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
exclude_patterns = ["_build"]
default_role = "literal"  # docstrings mark names with single backticks, as Markdown does

myst_heading_anchors = 4  # the same anchors as on GitHub, so that links work in both places

html_theme = "furo"
html_title = "coord"
html_show_copyright = False
