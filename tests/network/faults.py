"""The faults of a history. Each ends when locks work again, and returns how many seconds that took."""

import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial

from bounds import FOLLOW_WITHIN
from clients import Client, sleep_until
from history import Failover
from nodes import Server
from setups import Quorum, Replicated
from workload import TTL, Workload

Harm = AbstractContextManager[None]
Fault = Callable[[], float]
REPLICATION_LAG = 1  # seconds: what a primary acknowledged just before a fault may not have left its host


class Faults:
    def __init__(self, workload: Workload) -> None:
        self.workload, self.network, self.setup = workload, workload.network, workload.locks
        self.choices = random.Random(workload.seed)

    def plan(self) -> dict[str, Fault]:
        """Each fault once, in an order that depends on the seed."""
        return self._shuffled(self._of_clients() | self._of_servers()) | self._restarts_in_a_quorum()

    def plan_for_servers(self) -> dict[str, Fault]:
        return self._shuffled(self._of_servers())

    def _shuffled(self, faults: dict[str, Fault]) -> dict[str, Fault]:
        return dict(self.choices.sample(list(faults.items()), len(faults)))

    def _of_clients(self) -> dict[str, Fault]:
        network, workload = self.network, self.workload
        cuts: dict[str, Callable[[Client], Harm]] = {
            "holder cut off": lambda client: network.isolation(client.host),
            "holder cannot send": lambda client: network.isolation(client.host, incoming=False),
            "holder cannot receive": lambda client: network.isolation(client.host, outgoing=False),
        }
        stops: dict[str, Callable[[Client], Harm]] = {
            "holder paused": Client.paused,
            "holder crashes": lambda client: nullcontext(client.crash()),
            "holder vanishes": lambda client: nullcontext(client.host.vanish()),
        }
        return {
            **{name: partial(self._harm_holder, harm) for name, harm in cuts.items()},
            **{name: partial(self.stop_holder, harm) for name, harm in stops.items()},
            "all clients cut off": lambda: self._outage(network.isolation(*workload.hosts())),
            "loss": lambda: self._outage(network.loss(workload.hosts(), percent=20)),
        }

    def _of_servers(self) -> dict[str, Fault]:
        network, setup = self.network, self.setup
        one_way = {self.choices.choice(["incoming", "outgoing"]): False}
        harms: dict[str, Callable[[Server], Harm]] = {
            "server cut off": lambda server: network.isolation(server.host),
            "server cut off one way": lambda server: network.isolation(server.host, **one_way),
            "server paused": Server.paused,
            "server crashes": Server.crashed,
        }
        if isinstance(setup, Replicated):
            harms["split brain"] = lambda server: network.partition(setup.sides(server))
            faults = {name: partial(self._fail_over, setup, harm) for name, harm in harms.items()}
            if setup.replica_wait:
                faults["planned failover"] = partial(
                    self._fail_over, setup, lambda _: nullcontext(setup.plan_failover())
                )
                faults["replica crashes"] = partial(self._crash_replica, setup)
            return faults
        if isinstance(setup, Quorum):
            del harms["server crashes"]
            minority = setup.size // 2
            victims = {name: self.choices.sample(setup.servers, minority) for name in harms}
            return {name: partial(self._harm_minority, harm, victims[name]) for name, harm in harms.items()} | {
                "majority cut off": lambda: self._outage(
                    network.isolation(*self.choices.sample(setup.hosts(), minority + 1))
                )
            }
        return {name: lambda harm=harm: self._outage(harm(setup.primary())) for name, harm in harms.items()}

    def _restarts_in_a_quorum(self) -> dict[str, Fault]:
        """They come last, and hit one minority: for 20 s after a restart, the other servers may refuse its tokens."""
        if not isinstance(self.setup, Quorum):
            return {}
        minority = self.choices.sample(self.setup.servers, self.setup.size // 2)
        return {
            "server restarts empty": partial(self._restart_empty, minority[0]),
            "server crashes": partial(self._harm_minority, Server.crashed, minority),
        }

    def stop_holder(self, harm: Callable[[Client], Harm]) -> float:
        """The next fault must hit neither the stale write of this holder nor the start of its successor."""
        seconds = self._harm_holder(harm, insists=True)
        self.workload.await_trapped_client()
        return seconds

    def _harm_holder(self, harm: Callable[[Client], Harm], insists: bool = False) -> float:
        """Counts from the start of the fault, which lasts until another holder has written."""
        client, go_on = self.workload.catch_holder(self.choices.choice(self.workload.libraries), insists)
        with harm(client):
            began = time.monotonic()
            go_on.set()
            return self.workload.await_turn(began)

    def _outage(self, harm: Harm) -> float:
        """Counts from the end of the fault."""
        with harm:
            time.sleep(self.choices.uniform(TTL / 2, 2 * TTL))
        return self.workload.await_turn(time.monotonic())

    def _restart_empty(self, server: Server) -> float:
        """The server forgets the lease of a holder. Counts from the restart, and again from the quarantine's end."""
        _, go_on = self.workload.catch_holder(self.choices.choice(self.workload.libraries))
        server.restart_empty(quarantine=TTL)
        restarted = time.monotonic()
        go_on.set()
        first = self.workload.await_turn(restarted)
        sleep_until(restarted + TTL)
        return max(first, self.workload.await_turn(time.monotonic()))

    def _crash_replica(self, setup: Replicated) -> float:
        """Counts from the crash."""
        setup.await_health()
        with self.choices.choice(setup.replicas()).crashed():
            seconds = self.workload.await_turn(time.monotonic())
        setup.await_health()
        return seconds

    def _harm_minority(self, harm: Callable[[Server], Harm], minority: list[Server]) -> float:
        """Counts from the start of the fault. A turn that is under way may be followed by a gap, so two turns count."""
        with ExitStack() as harms:
            for server in minority:
                harms.enter_context(harm(server))
            began = time.monotonic()
            first = self.workload.await_turn(began)
            second = self.workload.await_turn(time.monotonic())
            sleep_until(began + TTL)
        return max(first, second)

    def _fail_over(self, setup: Replicated, harm: Callable[[Server], Harm]) -> float:
        """Counts from the promotion. The fault lasts long enough to show a client that stays with the old primary."""
        setup.await_health()
        old, began = setup.primary(), time.monotonic()
        with harm(old):
            promoted = setup.await_promotion(old)
            seconds = self.workload.await_turn(promoted)
            sleep_until(promoted + 2 * FOLLOW_WITHIN)
        setup.await_health()
        self.workload.failovers.append(Failover(began - REPLICATION_LAG, promoted, demoted=time.monotonic()))
        return seconds
