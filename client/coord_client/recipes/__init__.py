"""Recipes: coordination primitives built from znodes, one per module or package.

This package is internal. Each recipe is a method of `Client`, and `coord_client` exports the types of the results. The
docstrings of the modules explain the recipes.
"""
