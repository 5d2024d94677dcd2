"""The audit log, without its file (`coord.server.logs.audit_log`).

audit     pairs requests with their replies, and limits the memory of the records that are not written yet
records   the content of the audit log
"""
