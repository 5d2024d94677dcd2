"""`coord doctor`: checks of the machine, certificates and running servers."""
