"""Applies the rules of the tree to the requests that a backend serves. No backend needs code of its own for them.

Order
    A write that a backend serves does not pass the command queue, so it could overtake earlier requests of its
    connection. It therefore starts only when all pending requests are writes to the same backend.
Sessions and ACLs
    A write reaches the backend only if its session is alive, and if the ACL in the backend's view permits the write.
    Reads are answered by the same code as for the plain tree (`coord.core.frontend.handlers.reads`), which checks the
    ACLs too.
Read-only mode
    Only backends with data of their own serve clients while the server has no quorum.
"""

from collections.abc import Callable
from functools import partial

from coord.core.frontend.connection import LONG_WRITE_BYTES, Connection, Phase, Served
from coord.core.frontend.flow.read_scheduler import ReadScheduler
from coord.core.frontend.operations import Operation
from coord.core.frontend.reply import Reply, ReplyContext
from coord.core.frontend.request import BODY, Caller, Request, RequestRefused, build_refusal
from coord.core.frontend.subtrees.backend import Backend, ReadPlan, check_inherited_acl, check_permission
from coord.core.frontend.subtrees.router import Route, Router
from coord.core.frontend.subtrees.view import View, ViewWithTreeAcls
from coord.core.state.machine import Machine
from coord.core.state.znodes.acl import CREATE
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode


class MountedRequests:
    """Serves the requests for which the router has found a backend."""

    def __init__(
        self,
        machine: Machine,
        router: Router,
        context: ReplyContext,
        scheduler_for: Callable[[View], ReadScheduler],
    ) -> None:
        """`scheduler_for` returns the object that serves the reads of a view."""
        self._machine = machine
        self._router = router
        self._context = context
        backends = [*router.mounts.by_kind.values(), *router.mounts.by_path.values()]
        self.views = {
            backend: backend.view if backend.view.has_own_acls else ViewWithTreeAcls(backend.view, machine)
            for backend in backends
        }
        """The znodes of each backend, with their valid ACLs."""
        self.schedulers = {backend: scheduler_for(view) for backend, view in self.views.items()}

    def read(self, route: Route, connection: Connection, operation: Operation, xid: int, frame: bytes) -> Served:
        """Serve a read of a backend's znodes."""
        backend = route.backend
        queue = connection.queue

        if connection.phase is not Phase.OPEN and not backend.has_own_data:
            self._context.reply_to(connection, operation, xid, frame).fail(Code.NOT_READ_ONLY)
            return Served.FAST
        if route.conflict:
            text = f"one request cannot read {route.name} znodes and {route.conflict} znodes: read them separately"
            self._context.reply_to(connection, operation, xid, frame).refuse(build_refusal(connection.caller, text))
            return Served.SLOW

        scheduler = self.schedulers[backend]
        has_had_quorum_round = queue.confirmed_xid == xid
        queue.confirmed_xid = None
        plan = backend.plan_read()
        if plan is ReadPlan.NOW or (has_had_quorum_round and not backend.has_own_data):
            served = scheduler.serve(connection, operation, xid, frame)
            # A view may have to compute its znodes, so no read of it is known to be cheap.
            return Served.SLOW if served is Served.FAST and backend.has_own_data else served
        if plan is ReadPlan.AFTER_QUORUM_ROUND:
            return scheduler.serve_when_current(connection, operation, xid, frame)
        self._context.reply_to(connection, operation, xid, frame).disconnect()
        return Served.FAST

    def backend_for_write(self, operation: Operation, frame: bytes) -> Backend | None:
        """Return the backend that serves a write, or None if the write belongs in the log."""
        for path in operation.paths(frame):
            route = self._router.route(path)
            if route is not None and route.backend.has_own_data and not self._is_for_tree(operation, path):
                return route.backend
        return None

    def _is_for_tree(self, operation: Operation, path: str) -> bool:
        """Return whether the log serves a write although a backend has the znode's data. The log creates the root of a
        fixed subtree, and keeps the ACLs of all znodes that the tree has."""
        if operation.permission == CREATE:  # all opcodes that create a znode
            return path in self._router.mounts.by_path
        return operation.opcode == OpCode.SET_ACL and path in self._machine.znodes

    def check_in_multi(self, caller: Caller, path: str) -> None:
        """Raise `RequestRefused` if a znode cannot be part of a multi, because the client cannot reach it, or because
        the log does not write it."""
        if not caller.reaches(self._machine.znodes, path, writes=True):
            raise RequestRefused(Code.NO_AUTH)
        if self._router.with_own_data and (route := self._router.route(path)) and route.backend.has_own_data:
            raise build_refusal(
                caller,
                f"a transaction or a lock needs one order of all writes, and {route.name} znodes have none: write to"
                " them separately, or choose another path",
            )

    def write(
        self, backend: Backend, connection: Connection, operation: Operation, xid: int, request: Request
    ) -> Served:
        """Give a write to `Backend.serve`, unless it must wait for the earlier requests of its connection."""
        queue = connection.queue
        frame = request.frame

        if queue.pending and queue.pending[-1].backend is not backend:
            return connection.block()
        reply = self._context.reply_to(connection, operation, xid, frame, backend)
        reply.run(partial(self._check_and_serve, backend, operation), request)
        if queue.pending and len(frame) > LONG_WRITE_BYTES:
            queue.longest_write = max(queue.longest_write, len(frame))
        return Served.SLOW

    def _check_and_serve(self, backend: Backend, operation: Operation, request: Request, reply: Reply) -> None:
        """Check a write's session and ACLs, and pass it to the backend. Disconnect the client if it has lost its
        session, or if the backend accepts no writes now."""
        caller = request.caller
        if self._has_departed(caller) or not backend.accepts_writes(caller):
            reply.disconnect()
            return

        view = self.views[backend]
        for path in operation.paths(request.frame):
            check_permission(view, caller, path, operation.permission)
            if operation.permission == CREATE and view.find(path) is None:
                assert operation.record is not None, "each create has a record"
                requested = operation.record.decode(request.frame, BODY).acl  # type: ignore[attr-defined]
                check_inherited_acl(caller, requested, self._machine.tree.nearest_acl(path))
        backend.serve(request, reply)

    def _has_departed(self, caller: Caller) -> bool:
        """Return whether the caller's session has ended or moved to another connection."""
        session = self._machine.leases.session(caller.session)
        return caller.has_session and (session is None or session.epoch != caller.epoch)
