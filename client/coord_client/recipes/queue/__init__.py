"""A work queue whose consumers hold an item while they process it, so that no item is lost if a consumer dies.

    queue = client.queue("/images")
    await queue.put(b"resize 7.jpg", priority=50)     # 0 is taken first, 999 last; returns the item's name

    async with queue.take() as item:                  # waits for an item that is free and due
        print(item.value)                             # deleted when the block ends; returned to the queue if it raises

The servers decide which consumer gets an item, so a take is a single request, however many consumers there are. For the
same reason, a queue needs coord's servers.

Two consumers never hold the same item at the same time. A consumer loses its item as it would lose a lock: just before
its session could expire, or when another client deletes its claim. A take that ends before its block starts does not
count as an attempt.
"""

# `coord_protocol.queues` describes the queue's znodes and the order of items.
#
#     _queue      the class `Queue`
#     _producer   builds the operations that add items
#     _claims     sends the requests that claim an item, and waits for a free item
#     _item       the class `Item`: the states of a claim, and its settlement
#     _retries    decides what follows a failure
