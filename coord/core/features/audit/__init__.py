"""The audit log, without its file (`coord.server.logs.audit_log`).

audit     pairs requests with their replies, and slows down clients that flood the audit log
records   the content of the audit log
"""
