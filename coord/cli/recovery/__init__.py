"""Commands for backups and data directories: save, check and repair them, or create a new cluster from them."""
