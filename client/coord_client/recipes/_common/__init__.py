"""Building blocks that the recipes share."""
