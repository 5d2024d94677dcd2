"""Files that install coord, and the programs of its container image. See coord/docs/guides/deployment.md."""
