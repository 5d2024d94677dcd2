"""A queue whose consumers hold an item while they process it, so that no item is lost if a consumer dies.

    queue = client.queue("/jobs")
    await queue.put(b"resize 7.jpg", priority=50)     # 0 is taken first, 999 last; returns the item's name

    async with queue.take() as item:                  # waits for an item that is free and due
        print(item.value)                             # deleted when the body ends; returned to the queue if it raises

`client.queue(path, Job)` has objects of the class `Job` in place of bytes, and stores them as JSON.

The servers' log decides which consumer gets an item, so a take is one request, however many consumers there are. A
queue needs coord's servers. `coord_protocol.queues` describes its znodes, and the order of its items.

Delivery is at least once: an item stays in the queue until a consumer's body has ended without an error, or until its
last attempt. No two consumers hold an item at the same time. The body is cancelled, and `LockLost` is raised after it,
before our session can have expired, or when another client deletes our claim. Writes to znodes happen exactly once if
they are in the same transaction as the deletion of the item: `await item.consume(Set(…), …)`.

Attempts: each take counts as an attempt, also if its consumer dies. Only a take that ends before its body, or that is
released in a planned stop, does not count. After a failed attempt, the item is not due for a growing delay, and other
items are taken meanwhile. After the last attempt, the item moves to the dead letters, with its last error.

Failing consumers: if different items fail in a row, the cause may be the consumer. A `Queue` object then leaves the
items that have failed often to other consumers. It takes all other items without a pause.

    _queue      the class `Queue`
    _claims     the requests that claim an item, and the wait for an item
    _item       the class `Item`: the states of a claim, and its settlement
    _retries    decides what follows a failure
"""
