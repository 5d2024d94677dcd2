"""Queues of items (`coord_protocol.queues`).

queue_operations   claims an item, settles a claim, and creates a delayed item
queue_index        the items of all queues, in the order of their claims
"""
