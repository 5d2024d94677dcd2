"""TLS, certificates and the credentials with which clients and members authenticate.

secrets              all certificates and secrets of a server; begin here
secret_files         reads their files again when they change
certificates         TLS contexts from PEM files
validity             the period in which certificates are valid
distinguished_names  a certificate's subject, as ACLs name it
peer_credentials     the certificates with which members authenticate each other
member_cas           keeps a client's certificate from proving membership
tls                  the TLS of one connection, without I/O
users                the file with the passwords for SASL
kerberos             the server's side of a Kerberos login
unsafe_settings      settings that leave a server unprotected
"""
