"""`coord doctor`: checks of the machine, the configuration, certificates and running servers."""
