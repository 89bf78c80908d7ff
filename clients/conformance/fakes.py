"""The libraries' fakes for users' tests, as topologies. Locks live in one process, and data on a plain server."""

import socket
from contextlib import closing

from servers import eventually
from topologies import Topology
from worker import Conversation, Worker


class Fake(Topology):
    kind = "fake"
    host = None

    def build(self):
        data = self.start(plain=True)
        self.primaries, self.users, self.path = [data], [], data.folder / "users"
        self.host = Worker(*self.libraries, self, servers=[str(data.port), str(self.path)])
        eventually(self.host.has_result)
        self.host.result()

    def __exit__(self, *_):
        if self.host:
            for conversation in [*self.users, self.host]:
                conversation.close()
        super().__exit__()

    def new_user(self):
        """Another thread or task of the process."""
        self.users.append(self.connect())
        return self.users[-1]

    def connect(self):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.path))
            stream = connection.makefile("rb")
        return Conversation(*self.libraries, stream, stream)

    def count(self, name, field):
        with closing(self.connect()) as user:
            return (user.info(name=name) or {}).get(field, 0)

    def take_away(self, name):
        with closing(self.connect()) as user:
            user.break_lock(name=name)

    def occupy(self, name):
        user = self.new_user()
        user.acquire(name=name)
        return user.release


class ThreadsFake(Fake):
    libraries = ("threads",)


class AsyncioFake(Fake):
    libraries = ("asyncio",)


class NodeFake(Fake):
    libraries = ("ioredis",)


FAKES = (ThreadsFake, AsyncioFake, NodeFake)
