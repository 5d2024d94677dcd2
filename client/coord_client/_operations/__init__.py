"""The operations that a session offers: znodes, transactions, leases and policies. Begin with `base_client`."""
