"""Workers that elect a leader, which assigns jobs to them. Start several workers, and kill any of them:

    python examples/worker_pool.py --name w1 --jobs 200      # then w2, w3, …, without --jobs, each in its own terminal

The whole state is stored in znodes, so a new leader continues where the last one stopped:

    /pool/jobs/job-0000000007      a job to do; its data is the duration in seconds
    /pool/workers/w2               ephemeral znode of the worker w2; its data is the name of its job, if any
    /pool/results/job-0000000007   a finished job; its data is the name of the worker
    /pool/leader/…                 the candidates

Each job is done exactly once, even if workers or leaders die. If a worker dies, its znode is deleted when its session
expires, and its job is free again. A job is deleted and its result written in one transaction, which can succeed only
once. The leader's writes carry its fencing token, so the writes of a suspended leader that resumes later are refused.
"""

import argparse
from contextlib import suppress

import anyio

from coord_client import Check, Client, Create, Op, Set, connect
from coord_protocol.errors import ApiError, ConnectionLost, LockLost, NoNode, OperationTimeout, SessionExpired

JOBS, WORKERS, RESULTS, LEADER = "/pool/jobs", "/pool/workers", "/pool/results", "/pool/leader"


class Worker:
    """Does jobs, and assigns them while it is the leader. Prints one line per event: `w2 done job=job-0000000007`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.token = 0  # of our latest leadership
        self.last_write: list[Op] = []  # our last write as the leader

    def tell(self, event: str, **details: object) -> None:
        print(self.name, event, *(f"{key}={value}" for key, value in details.items()), flush=True)

    async def work(self, client: Client) -> None:
        me = f"{WORKERS}/{self.name}"
        stat, change = await client.exists_and_watch(me)
        while stat is not None:  # from our previous run, whose session has not expired yet
            await change.wait()
            stat, change = await client.exists_and_watch(me)
        await client.create(me, ephemeral=True)
        self.tell("ready")
        while True:
            (data, stat), change = await client.get_and_watch(me)
            if not (job := data.decode()):
                await change.wait()
                continue
            try:
                seconds, _ = await client.get(f"{JOBS}/{job}")
                await anyio.sleep(float(seconds))
                done = client.transaction().delete(f"{JOBS}/{job}").create(f"{RESULTS}/{job}", self.name.encode())
                await done.set(me, b"", stat.version).commit()
                self.tell("done", job=job)
            except ConnectionLost:
                continue  # the outcome is unknown: our znode shows whether the job is done
            except ApiError:
                await client.set(me, b"")  # another worker has done it

    async def lead(self, client: Client) -> None:
        """Assign jobs while we are the leader. Cancelled, with `LockLost`, before another worker leads."""
        async with client.election(LEADER) as leadership, client.watch(WORKERS, recursive=True) as news:
            self.token = leadership.token
            self.tell("leads", token=self.token)
            while True:
                await self.hand_out(client, leadership.fence())
                with anyio.move_on_after(0.5):  # then check for new jobs in any case
                    await anext(news)

    async def hand_out(self, client: Client, fence: Check) -> None:
        """Assign free jobs to idle workers.

        The workers are read before the jobs. Otherwise, a job finished between the two reads would be assigned again.
        """
        try:
            workers = await client.get_children(WORKERS)
            has = {name: (await client.get(f"{WORKERS}/{name}")).data.decode() for name in workers}
            free = sorted(set(await client.get_children(JOBS)) - set(has.values()))
            for name, job in zip([name for name in workers if not has[name]], free, strict=False):
                self.last_write = [fence, Set(f"{WORKERS}/{name}", job.encode())]
                await client.multi(self.last_write)
                self.tell("gives", job=job, to=name)
        except (NoNode, ConnectionLost):
            return  # a worker has left, or a reply was lost: the next call reads the current state

    async def repeat_last_write(self, client: Client) -> None:
        """Repeat the last write of our previous leadership, if any, as if the network had delayed it."""
        try:
            await client.multi(self.last_write)
        except NoNode as error:
            self.tell("refused" if error.op_index == 0 else "failed", token=self.token)
        self.last_write = []


async def main(servers: str, name: str, jobs: int, timeout: float) -> None:
    async with connect(servers) as client:
        for path in (JOBS, WORKERS, RESULTS):
            await client.ensure_path(path)
        await client.transaction(*[Create(f"{JOBS}/job-", b"0.5", sequence=True)] * jobs).commit()
    worker = Worker(name)
    while True:  # one iteration per session
        try:
            async with connect(servers, name=name, session_timeout=timeout) as client:
                await worker.repeat_last_write(client)
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(worker.work, client)
                    tasks.start_soon(worker.lead, client)
        except* (ConnectionLost, LockLost, OperationTimeout, SessionExpired):
            worker.tell("restarts")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    parser.add_argument("--name", required=True, help="name of this worker, unique in the pool")
    parser.add_argument("--jobs", type=int, default=0, help="number of jobs to add at the start")
    parser.add_argument("--timeout", type=float, default=4.0, help="session timeout in seconds")
    with suppress(KeyboardInterrupt):
        anyio.run(main, *vars(parser.parse_args()).values())
