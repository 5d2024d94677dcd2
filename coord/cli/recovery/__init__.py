"""Commands for backups and data directories: save and check them, or create a new cluster from them."""
