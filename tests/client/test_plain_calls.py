"""Each public call without `await` works in a callback of the loop. In a thread, it works or it changes nothing."""

import asyncio
import inspect
import threading
from contextlib import AsyncExitStack, suppress
from enum import Enum

import anyio
import trio

import coord_client
from coord_client import Draft, LockLost
from coord_client._runtime.event_loop import running_trio
from coord_client._runtime.misuse import record_use
from tests.client.backends import on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

SPECIAL = {"__contains__", "__getitem__", "__iter__", "__len__"}


async def work(grant):
    await grant.wait_for_stop()


ARGUMENTS = {
    **dict.fromkeys(["config", "counter", "election", "lock", "lock_all", "queue", "watch"], ("/other",)),
    **dict.fromkeys(["grow_only_set", "max_register", "Crdts.register"], ("/other",)),
    **dict.fromkeys(["__contains__", "__getitem__", "get", "lease", "record_failure"], ("key",)),
    "add_callback": (print,),
    "once_per": ("/other", 60),
    "partitions": ("/other", [1]),
    "reads": ("any",),
    "register": ("other", 1),
    "replicated": ("/other", int),
    "running": (work,),
}


def list_plain_members(kind):
    """Return the names of a class's public properties, and of its public methods that need no `await`."""
    members = {name: inspect.getattr_static(kind, name) for name in dir(kind) if name[0] != "_" or name in SPECIAL}
    return [
        name
        for name, member in members.items()
        if isinstance(member, property) or (inspect.isfunction(member) and not inspect.iscoroutinefunction(member))
    ]


async def open_one_of_each(client, stack):
    """Return an object of each public class. The grants have no blocks around the caller."""

    async def keep(block):
        async def hold():
            with suppress(LockLost, RuntimeError):
                async with block as grant:
                    grants.append(grant)
                    await anyio.sleep_forever()

        tasks.start_soon(hold)

    async def own(partition):
        grants.append(partition)
        await partition.wait_for_stop()

    grants = []
    tasks = await stack.enter_async_context(anyio.create_task_group())
    stack.callback(tasks.cancel_scope.cancel)
    await client.create("/config")
    queue, lock, election = client.queue("/queue"), client.lock("/lock"), client.election("/election")
    job, partitions = client.once_per("/job", 60), client.partitions("/group", [1])
    await queue.put(b"")
    for block in queue.take(), election, job:
        await keep(block)
    await stack.enter_async_context(partitions.running(own))
    replica = await stack.enter_async_context(client.replicated("/replica", int))
    await replica.set("key", 1)
    lease = client.lock("/leased").lease("ann")
    await lease.acquire(ttl=60)
    await anyio.sleep(1)
    return [
        *(client, client.crdt, queue, lock, election, job, partitions, replica, replica.snapshot(), lease),
        await stack.enter_async_context(client.config("/config")),
        await stack.enter_async_context(client.watch("/config")),
        (await client.get_and_watch("/config"))[1],
        await lock.acquire(),
        *grants,
    ]


def call(target, name):
    member = getattr(target, name)
    if inspect.ismethod(member):
        record_use(member(*ARGUMENTS.get(f"{type(target).__name__}.{name}", ARGUMENTS.get(name, ()))))


def list_calls(targets):
    """Return each call, with those that end their object last."""
    calls = [(target, name) for target in targets for name in list_plain_members(type(target))]
    return sorted(calls, key=lambda each: each[1] in ("cancel", "close", "release"))


async def in_callback(function, *arguments):
    """Call a function outside any task of the application. Return its error, or None."""
    errors, done = [None], anyio.Event()

    def run():
        try:
            raise KeyError  # as in a callback that reads the result of a failed task
        except KeyError:
            try:
                function(*arguments)
            except Exception as error:
                errors.append(error)
        done.set()

    (trio.lowlevel.current_trio_token().run_sync_soon if running_trio() else asyncio.get_running_loop().call_soon)(run)
    await done.wait()
    return errors[-1]


def in_thread(function, *arguments):
    """Call a function in another thread. Return whether it has raised `RuntimeError`."""
    outcomes = []

    def run():
        try:
            function(*arguments)
            outcomes.append(False)
        except RuntimeError:
            outcomes.append(True)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    [is_refused] = outcomes
    return is_refused


def read_state(target):
    parts = [target, *(getattr(target, name, None) for name in ("_grant", "_reader"))]
    parts.append(getattr(parts[1], "life", None))
    return [repr([getattr(part, name, None) for name in dir(part) if name[:2] != "__"]) for part in parts]


@on_both_backends
async def test_each_public_class_is_tried():
    classes = [getattr(coord_client, name) for name in coord_client.__all__]
    classes = [kind for kind in classes if isinstance(kind, type) and kind.__module__.startswith("coord_client")]
    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        targets = await open_one_of_each(client, stack)

    untried = [
        kind
        for kind in classes
        if not issubclass(kind, (tuple, Enum, BaseException)) and list_plain_members(kind)
        if not any(isinstance(target, kind) for target in targets)
    ]
    assert untried == [Draft], "a draft exists only in a callback"


@on_both_backends
async def test_each_call_works_in_a_callback_of_the_event_loop():
    server = InlineServer()
    async with client_of(server) as client, AsyncExitStack() as stack:
        calls = list_calls(await open_one_of_each(client, stack))

        errors = {}
        for target, name in calls:
            if (error := await in_callback(call, target, name)) is not None:
                errors[type(target).__name__, name] = error

        assert errors == {}
        async with client.lock("/lock", timeout=0), client.election("/election", timeout=5):
            pass


@on_both_backends
async def test_each_call_from_a_thread_works_or_is_refused_without_a_change():
    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        refused = []
        for target, name in list_calls(await open_one_of_each(client, stack)):
            before = read_state(target)
            if in_thread(call, target, name):
                refused.append(name)
                assert read_state(target) == before, (target, name)

        assert {"cancel", "close", "release"} <= set(refused)
        assert not {"check", "should_stop", "remaining", "fence", "renew"} & set(refused)
        assert await client.exists("/")
