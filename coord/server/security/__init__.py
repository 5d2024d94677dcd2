"""TLS, certificates and the credentials with which clients and members authenticate."""
