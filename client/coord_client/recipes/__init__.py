"""Recipes: coordination primitives built from znodes, one per module or package.

Each recipe is a method of `Client`. The docstrings of the modules explain the recipes.
"""

__all__: list[str] = []
