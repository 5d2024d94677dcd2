"""Queues of items (`coord_protocol.queues`).

queue_operations   claims an item, settles a claim, and delays an item
due_times          the end of a delay in the cluster's time
queue_index        the items of all queues, in the order of their claims
"""
