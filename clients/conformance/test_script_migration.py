"""The transaction script by itself, while its slot migrates key by key."""

import pytest
import redis
from migration import TwoShards
from servers import eventually
from test_script import SCRIPT
from topologies import HOST

pytestmark = pytest.mark.xdist_group("script migration")

# `@` stands for the hash tag.
KEYS = ["@text", "@list", "@set", "@other"]
REMOVING = [
    "DEL @text; HSET @text field 1",
    "unlink @other @text; SET @text 2",
    "GETDEL @text; INCR @other; GET @text",
    "LPOP @list; RPUSH @list job",
    "LTRIM @list 1 0; RPUSH @list job",
    "LMOVE @list @done LEFT LEFT; RPUSH @list job",
    "RENAME @text @other; SET @text 2",
    "EXPIRE @text -1; SET @text 2",
    "PEXPIRE @text 0; SET @text 2",
    "SET @text 2 xx exat 1; SET @text 3",
    "SET @text 2 PXAT 1; SET @text 3",
    "SDIFFSTORE @text @set @set; SET @text 2",
    "SORT @set LIMIT 5 1 STORE @text; SET @text 2",
    "DEL @text; MSET @other 2 @text 2",
    "FLUSHALL; SET @text 2",
]
HARMLESS = [
    "XLEN @stream; XADD @stream * field 2; XTRIM @stream MAXLEN 0; XINFO STREAM @stream; xlen @stream",
    "GETBIT @text 1; SETRANGE @text 0 2; BITFIELD @text INCRBY u8 0 1; SETBIT @text 1 1",
    "SRANDMEMBER @set; SINTER @set @set; SADD @set 2",
    "LPOS @list job; LINSERT @list BEFORE job first; RPUSHX @list last; LLEN @list",
    "HGET @hash field; HLEN @hash; HSET @hash field 2",
]
DOCUMENTED = "-@all +info +command +cluster|nodes +eval +type +exists +get +set +del"


@pytest.fixture(scope="module", params=["system", "redis-6.2", "redis-8.8", "valkey-9.1"])
def shards(request):
    with TwoShards(request.param, plain=True) as topology:
        yield topology


class Slot:
    """A fence and its data."""

    def __init__(self, shards):
        self.tag, self.admin = next(shards.tags), shards.clients[shards.source]
        self.client, self.fence = self.admin, f"fence:{self.tag}"
        self.keys = [key.replace("@", self.tag) for key in KEYS]
        self.admin.set(self.fence, "lockfence:5")
        self.run("MSET @text 1 @other 1; RPUSH @list job; RPUSH @done job; SADD @set 1")

    def run(self, transaction):
        commands = [command.split() for command in transaction.replace("@", self.tag).split(";")]
        words = [word for command in commands for word in (len(command), *command)]
        return self.client.eval(SCRIPT, 1, self.fence, "fence", "", 5, *words)

    def assert_postponed(self, transaction):
        before = [self.admin.dump(key) for key in self.keys]
        with pytest.raises(redis.exceptions.TryAgainError, match="nothing was changed"):
            self.run(transaction)
        assert [self.admin.dump(key) for key in self.keys] == before


@pytest.fixture
def slot(shards):
    return Slot(shards)


@pytest.mark.parametrize("transaction", REMOVING)
def test_a_transaction_that_could_miss_a_key_does_not_begin(shards, slot, transaction):
    with shards.migrating(slot.tag):
        slot.assert_postponed(transaction)
    slot.client = shards.clients[shards.target]
    assert len(slot.run(transaction)) == len(transaction.split(";"))


def test_the_target_does_not_begin_it_either(shards, slot):
    slot.client = shards.clients[shards.target]
    with shards.migrating(slot.tag) as migration:
        migration.move(slot.fence, *slot.keys)
        slot.client.execute_command("ASKING")
        with pytest.raises(redis.exceptions.TryAgainError):
            slot.run("DEL @text; MSET @other 2 @text 2")
    assert slot.run("MGET @text @other") == [["1", "1"]]


def test_other_transactions_run_during_the_migration(shards, slot):
    with shards.migrating(slot.tag):
        assert slot.run("GET @text; SET @text 2; incr @text; EXPIRE @text 3600") == ["1", "OK", 3, 1]
        assert slot.run("SET @text 0 EX 3600 NX; EXPIRE @text 3600; INCR @text") == [None, 1, 4]
        assert slot.run("LREM @list 1 absent; SREM @set absent") == [0, 0]
        assert slot.run("LPOP @list; RPUSH @done job; DEL @text") == ["job", 2, 1]


@pytest.mark.parametrize("transaction", HARMLESS)
def test_a_transaction_that_cannot_remove_a_key_runs(shards, slot, transaction):
    slot.run("XADD @stream * field 1; HSET @hash field 1")
    with shards.migrating(slot.tag):
        assert len(slot.run(transaction)) == len(transaction.split(";"))


@pytest.mark.parametrize("shards", ["redis-8.8", "valkey-9.1"], indirect=True)
def test_a_read_that_could_remove_an_expired_hash_does_not_begin(shards, slot):
    slot.admin.execute_command("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    slot.run("HSET @hash field 1; HPEXPIRE @hash 50 FIELDS 1 field")
    eventually(lambda: slot.admin.hscan(f"{slot.tag}hash") == (0, {}))
    with shards.migrating(slot.tag):
        slot.assert_postponed("SET @text 2; HGET @hash field; HSET @hash field 2")
        slot.admin.delete(f"{slot.tag}hash")
    slot.admin.execute_command("DEBUG", "SET-ACTIVE-EXPIRE", 1)


# On Redis 6.2, such a user may not run CLUSTER at all.
@pytest.mark.parametrize("shards", ["system", "redis-8.8", "valkey-9.1"], indirect=True)
def test_a_cluster_is_recognised_without_info(shards, slot):
    slot.admin.execute_command("ACL", "SETUSER", "careful", "on", ">secret", "~*", "+@all", "-@dangerous")
    slot.client = shards.source.client(username="careful", password="secret", protocol=2, retry=None)
    with pytest.raises(redis.exceptions.ClusterCrossSlotError, match="nothing was changed"):
        slot.run("SET @text 2; SET elsewhere 2")


@pytest.mark.parametrize("patterns", ["~fence:@ ~@*", "~fence:* ~@text", "~fence:@ ~@text"])
def test_narrow_key_patterns_are_enough(shards, slot, patterns):
    rules = f"reset on >secret {DOCUMENTED} {patterns.replace('@', slot.tag)}"
    slot.admin.execute_command("ACL", "SETUSER", "narrow", *rules.split())
    slot.client = redis.Redis(HOST, shards.source.port, username="narrow", password="secret", protocol=2, retry=None)
    slot.client.exists(slot.fence)  # the driver's handshake has denied commands
    slot.admin.acl_log_reset()
    with shards.migrating(next(shards.tags)):
        assert slot.run("DEL @text; SET @text 2") == [1, b"OK"]
    with shards.migrating(slot.tag):
        slot.assert_postponed("DEL @text; SET @text 3")
    assert slot.admin.execute_command("ACL", "LOG") == []
