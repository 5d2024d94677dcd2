"""Files that install coord, and the programs of its container image. See README.md here."""
