"""The table in docs/permissions.md is enough for every library."""

import pytest
from releases import listed_permissions
from scenario import EVERYWHERE, HOUR, at_once, libraries_for, on, raises
from topologies import Quorum, Sentinel, Single, connect

FOR_REPLICAS = ["+replconf"]  # with which they acknowledge changes
# The sentinels are the default user too. Without this, they report the primary as disconnected after some seconds.
SENTINELS_CHANNEL = ["+publish", "+subscribe", "resetchannels", "&__sentinel__:hello"]


@pytest.mark.parametrize("kind", EVERYWHERE)
def test_the_listed_permissions_are_enough(kind, launch):
    """Libraries need only the [listed permissions](../permissions.md)."""
    with kind() as topology:
        for server in topology.servers:
            if kind is Sentinel and server in topology.entries:
                allowed = listed_permissions("sentinels")
            else:
                allowed = listed_permissions("connecting", "locks", "fenced writes", "FENCE.CALL", "transactions")
                allowed += ["+incrby", "+get", *FOR_REPLICAS]
                allowed += SENTINELS_CHANNEL if kind is Sentinel else []
            connect(server).execute_command("ACL", "SETUSER", "default", "-@all", *allowed)
        workers = {library: launch(library, topology) for library in libraries_for(kind)}

        @at_once(workers, "{a}")
        def _(me, name):
            free = topology.occupy(name)
            me.send("acquire", name=name, ttl=HOUR, wait=HOUR)
            topology.await_waiters(name, 1)
            free()
            me.result()
            assert me.holder(name=name) == me.library
            if kind is not Quorum:
                me.write(key=f"{name}:value", value="written")
                assert me.call(words=["GET", f"{name}:value"]) == "written"
                assert me.transaction(commands=[["INCRBY", f"{name}:count", "2"]]) == [2]
                with raises("NOPERM|may not run|no permissions"):
                    me.transaction(commands=[["DEL", f"{name}:value"]])
            me.release()


@on(Single)
def test_the_listed_permissions_are_enough_without_the_module(topology, me, name, plain):
    """Libraries need only the [listed permissions](../permissions.md)."""
    allowed = listed_permissions("connecting", "fences without the module")
    connect(plain).execute_command("ACL", "SETUSER", "default", "-@all", *allowed)
    me.acquire(name=name)
    me.fence(port=plain.port)
    me.write(key=f"{name}:value", value="written")
    assert me.call(words=["GET", f"{name}:value"]) == "written"
