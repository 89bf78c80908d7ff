"""The transaction script by itself, without a library."""

import re
import subprocess

import pytest
import redis
from servers import eventually, free_port
from topologies import HOST, connect
from worker import HERE, ROOT

SCRIPT = (HERE / "shared/transaction.lua").read_text()


def run(server, keys, mode, option, tokens, *commands):
    words = [word for command in commands for word in (len(command.split()), *command.split())]
    return connect(server).eval(SCRIPT, len(keys), *keys, mode, option, *tokens, *words)


def rejected(pattern):
    return pytest.raises(redis.RedisError, match=pattern)


@pytest.fixture(params=["plain", "with_module"])
def server(request):
    """A server whose fence `f` is at 5."""
    server = request.getfixturevalue(request.param)
    if request.param == "plain":
        run(server, ["f"], "advance", "", [5])
    else:
        connect(server).execute_command("FENCE.ADVANCE", "f", 5)
    return server


def test_every_library_has_this_script():
    subprocess.run([ROOT / "scripts/share-script", "--check"], check=True)


def test_only_an_error_after_other_commands_is_partial(server):
    connect(server).set("text", "a")
    with rejected(r"^WRONGTYPE [^(]*$"):
        run(server, ["f"], "fence", "", [5], "LPUSH text 1", "INCR n")
    with rejected(r"^PARTIAL 2 WRONGTYPE .*\(command 2 of the transaction"):
        run(server, ["f"], "fence", "", [5], "INCR n", "LPUSH text 1", "INCR n")
    assert connect(server).get("n") == "1"


def test_data_keys_come_before_the_fences(server):
    assert run(server, ["a", "b", "f"], "fence", 2, [5], "INCR a", "DECR b") == [1, -1]
    with rejected("^FENCED token 4 is stale"):
        run(server, ["a", "f"], "fence", 1, [4], "INCR a")
    with rejected('^FENCED there is no lock or fence "g".*proxy'):
        run(server, ["a", "f", "g"], "fence", 1, [5, 5], "INCR a")
    assert connect(server).get("a") == "1"


def test_mode_keys_names_the_keys_and_runs_nothing(server):
    commands = ["MSET a 1 b 2", "PUBLISH channel text", "BITOP AND c a b"]
    assert run(server, ["f"], "keys", "", [5], *commands) == ["a", "b", "c"]
    assert connect(server).keys() == ["f"]
    with rejected("^FENCED"):
        run(server, ["f"], "keys", "", [4], *commands)


def test_mode_find_needs_the_fence_at_its_token(server):
    for fence, token in [("g", 5), ("f", 6)]:
        with rejected(f'key "a" is not on the shard of "{fence}"'):
            run(server, ["a", fence], "find", 1, [token])
    assert run(server, ["a", "f"], "find", 1, [5]) == []
    with rejected("^FENCED"):
        run(server, ["a", "f"], "find", 1, [4])


@pytest.mark.parametrize(
    ("setting", "code", "error"),
    [
        ("REPLICAOF {nowhere}", "READONLY", redis.ReadOnlyError),
        ("CONFIG SET maxmemory 1", "OOM", redis.OutOfMemoryError),
        ("ACL SETUSER default -set", "NOPERM", redis.exceptions.NoPermissionError),
    ],
)
def test_a_refusal_of_redis_6_begins_with_its_code(start_redis_6, setting, code, error):
    server = start_redis_6()
    run(server, ["f"], "advance", "", [5])
    connect(server).execute_command(*setting.format(nowhere=f"{HOST} {free_port()}").split())
    with pytest.raises(error):
        run(server, ["f"], "advance", "", [6])
    with pytest.raises(error):
        run(server, ["f"], "fence", "", [5], "SET a 1")
    with pytest.raises(error) if code == "READONLY" else rejected(rf"^PARTIAL 2 {code} .*\S \(command 2"):
        run(server, ["f"], "fence", "", [5], "GET a", "SET a 1")


def test_a_replica_answers_nothing_from_its_own_data(server):
    connect(server).replicaof(HOST, free_port())
    for fence, token in [("f", 5), ("f", 6), ("created after the failover", 5)]:
        for commands in [[], ["GET a"], ["GET a", "SET a 1"]]:
            with pytest.raises(redis.ReadOnlyError):
                run(server, [fence], "fence", "", [token], *commands)
        with pytest.raises(redis.ReadOnlyError):
            run(server, ["a", fence], "find", 1, [token])


@pytest.mark.parametrize(
    "setting", ["PING", "CONFIG SET maxmemory 1", "CONFIG SET min-replicas-to-write 1", "ACL SETUSER default -set"]
)
def test_a_read_changes_nothing_and_works_on_a_primary_that_refuses_writes(plain, setting):
    client = connect(plain)
    run(plain, ["f"], "advance", "", [5], "SET a 1")
    client.execute_command(*setting.split())
    changes = client.info("persistence")["rdb_changes_since_last_save"]
    assert run(plain, ["f"], "fence", "", [5], "GET a") == ["1"]
    with rejected("^FENCED there is no lock or fence"):
        run(plain, ["g"], "fence", "", [5], "GET a")
    assert client.info("persistence")["rdb_changes_since_last_save"] == changes
    assert client.acl_log() == []


def fail_snapshots(server):
    client = connect(server)
    (server.folder / "dump.rdb").mkdir()
    client.config_set("save", "3600 1")
    client.bgsave()
    eventually(lambda: client.info("persistence")["rdb_last_bgsave_status"] == "err")


def fill_memory(server):
    connect(server).config_set("replica-ignore-maxmemory", "no")
    connect(server).config_set("maxmemory", 1)


def login(server, rules):
    connect(server).execute_command("ACL", "SETUSER", "app", "reset", "on", ">secret", "~*", "+@all", *rules.split())
    return server.client(username="app", password="secret", protocol=2, decode_responses=True, retry=None)


def read_as(user):
    return user.eval(SCRIPT, 1, "f", "fence", "", 5, 2, "GET", "a")


@pytest.mark.parametrize("fault", [fail_snapshots, fill_memory])
@pytest.mark.parametrize("name", ["system", "redis-6.2", "redis-8.8", "valkey-9.1"])
def test_another_refusal_does_not_hide_that_a_server_is_a_replica(start_plain, name, fault):
    server = start_plain(name)
    run(server, ["f"], "advance", "", [5], "SET a 1")
    fault(server)
    for rules in ["", "-@dangerous", "-set"]:
        assert read_as(login(server, rules)) == ["1"], rules
    connect(server).replicaof(HOST, free_port())
    for rules in ["", "-set"]:
        with pytest.raises(redis.ReadOnlyError):
            read_as(login(server, rules))
    for rules in ["-@dangerous", "-info -wait"]:
        with rejected("read only replica|MISCONF|maxmemory"):
            read_as(login(server, rules))


def test_a_read_adds_nothing_to_the_aof_of_redis_6(start_redis_6):
    server = start_redis_6("appendonly yes")
    run(server, ["f"], "advance", "", [5], "SET a 1")
    size = connect(server).info("persistence")["aof_current_size"]
    assert run(server, ["f"], "fence", "", [5], "GET a") == ["1"]
    assert connect(server).info("persistence")["aof_current_size"] == size


TYPED_DATA = [
    "HSET hash a 1 b 2",
    "HSET single a 1",
    "ZADD scores 0.1 ann 2 bob inf cy",
    "GEOADD places 13.361389 38.115556 here",
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 b 2",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group reader STREAMS stream >",
    "XDEL stream 2-1",
    "XGROUP CREATE empty group 0 MKSTREAM",
    "MSET left ohmytext right mynewtext",
]
TYPED_COMMANDS = [
    "hgetall hash",
    "HRANDFIELD single 1 WITHVALUES",
    "HRANDFIELD missing",
    "MGET missing left missing",
    "ZADD scores INCR 0.2 ann",
    "ZADD scores NX INCR 1 ann",
    "ZMSCORE scores missing cy missing",
    "ZRANGE scores 0 -1",
    "ZRANGE scores 0 -1 WITHSCORES",
    "ZRANGE missing 0 -1 WITHSCORES",
    "ZPOPMIN scores",
    "ZPOPMAX scores 2",
    "ZSCAN scores 0",
    "GEOPOS places missing here missing",
    "GEOHASH places here missing",
    "GEOSEARCH places FROMMEMBER here BYRADIUS 1 km WITHDIST WITHHASH WITHCOORD",
    "GEOSEARCH places FROMMEMBER here BYRADIUS 1 km",
    "XREAD STREAMS stream empty 0 0",
    "XREAD STREAMS empty 0",
    "XREADGROUP GROUP group reader STREAMS stream 0",
    "XINFO STREAM empty",
    "XINFO STREAM empty FULL",
    "XINFO GROUPS stream",
]
FROM_REDIS_7_2 = ["LCS left right IDX", "ZMPOP 1 scores MIN COUNT 2", "ZRANK scores bob WITHSCORE"]


@pytest.mark.parametrize("name", ["redis-6.2", "redis-8.8", "valkey-9.1"])
def test_a_call_has_the_reply_of_the_plain_command(start_plain, name):
    server = start_plain(name)
    for protocol in (2, 3):
        client = server.client(protocol=protocol, decode_responses=True)
        client.response_callbacks.clear()

        def on_new_data(*words, client=client):
            client.flushall()
            for command in ["SET f lockfence:5", *TYPED_DATA]:
                client.execute_command(*command.split())
            return client.execute_command(*words)

        for command in TYPED_COMMANDS + (FROM_REDIS_7_2 if name != "redis-6.2" else []):
            words = command.split()
            [forms] = on_new_data("EVAL", SCRIPT, 1, "f", "fence:call", "", 5, len(words), *words)
            is_resp3 = len(forms) > 1 and isinstance(forms[2], dict | float)
            assert forms[is_resp3] == on_new_data(*words), (protocol, command)


COMMON_ARITIES = re.findall(r"(\w+) = (-?\d+)", re.search(r"COMMON_ARITIES = {(.*?)}", SCRIPT, re.DOTALL)[1])


@pytest.mark.parametrize("name", ["system", "redis-8.8", "valkey-9.1"])
def test_the_server_agrees_with_the_list_of_common_commands(start_plain, name):
    client = connect(start_plain(name))
    client.response_callbacks.clear()
    assert COMMON_ARITIES
    for command, arity in COMMON_ARITIES:
        [description] = client.execute_command("COMMAND", "INFO", command)
        assert description[1] == int(arity), command
        assert "noscript" not in description[2], command


def test_only_uncommon_commands_are_looked_up(plain):
    run(plain, ["f"], "advance", "", [5], "SET a 1", "incr a", "HSET hash a 1 b 2")
    assert "cmdstat_command|info" not in connect(plain).info("commandstats")
    run(plain, ["f"], "fence", "", [5], "STRLEN a", "STRLEN a")
    assert connect(plain).info("commandstats")["cmdstat_command|info"]["calls"] == 1


@pytest.mark.parametrize("name", ["system", "redis-6.2", "redis-8.8", "valkey-9.1"])
def test_a_common_command_that_cannot_run_changes_nothing(start_plain, name):
    server = start_plain(name, 'rename-command DEL ""', "rename-command UNLINK hidden")
    for command, error in [
        ("DEL a", "unknown command"),
        ("UNLINK a", "unknown command"),
        ("SET a", "wrong number of arguments"),
        ("INCR a b", "wrong number of arguments"),
    ]:
        with rejected(f"^{error}.*nothing was changed"):
            run(server, ["f"], "advance", "", [5], "SET a 1", command)
    assert connect(server).keys() == []
