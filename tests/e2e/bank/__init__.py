"""Three releases of a bank, and a process that runs one of them."""
