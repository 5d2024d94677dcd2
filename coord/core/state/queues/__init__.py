"""Queues of items (`coord_protocol.queues`).

queue_operations   claims an item, settles a claim, and creates a delayed item
queue_index        the free items and the delays of all queues
"""
