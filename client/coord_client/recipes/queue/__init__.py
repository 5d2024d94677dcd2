"""A work queue whose consumers hold an item while they process it, so that no item is lost if a consumer dies.

    queue = client.queue("/jobs")
    await queue.put(b"resize 7.jpg", priority=50)     # 0 is taken first, 999 last; returns the item's name

    async with queue.take() as item:                  # waits for an item that is free and due
        print(item.value)                             # deleted when the block ends; returned to the queue if it raises

`client.queue(path, Job)` holds objects of the class `Job` instead of bytes, and stores them as JSON.

The servers decide which consumer gets an item, so a take is a single request, however many consumers there are. For the
same reason, a queue needs coord's servers. `coord_protocol.queues` describes the queue's znodes and the order of items.

Delivery is at least once: an item stays in the queue until a consumer's block ends without an error, or until the item
has used its last attempt. Two consumers never hold the same item at the same time. Writes to znodes happen exactly once
if they are in the same transaction as the deletion of the item: `await item.consume(Set(…), …)`.

Losing an item: a consumer loses its item just before its session could expire, or when another client deletes its
claim. In async code, the block is then cancelled. In a thread, the block's next blocking call raises `ScopeEnded`. In
both cases, the `with` statement raises `LockLost`.

Attempts: every take counts as an attempt, even if the consumer dies. The exceptions are a take that ends before its
block starts, and an item that is released during a graceful shutdown. A failed item is retried with exponential
backoff, and other items are taken in the meantime. After its last attempt, the item moves to the dead letters, together
with its last error.

Failing consumers: if several different items fail in a row, the consumer itself may be broken. Its `Queue` object then
leaves the items that have failed often to other consumers, but keeps taking all other items without a pause.

    _queue      the class `Queue`
    _producer   builds the operations that add items
    _claims     sends the requests that claim an item, and waits for a free item
    _item       the class `Item`: the states of a claim, and its settlement
    _retries    decides what follows a failure
"""
