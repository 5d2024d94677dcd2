"""The operations that a session offers: znodes, transactions, watches and policies. Begin with `base_client`."""
