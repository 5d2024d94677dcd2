"""Recipes: coordination primitives built from znodes, one per module or package.

This package is internal. Applications reach each recipe through a method of `Client`, and import the result types from
`coord_client`. Each module's docstring explains its recipe.
"""
