"""Parts from which the recipes are built."""
