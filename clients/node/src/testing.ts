// Stand-ins for the tests of your own code. They need no server: locks, queues and tokens live in memory.
import { lockLost } from './api/errors.js';
import { Lockfence } from './api/lockfence.js';
import { checkName, type Defaults } from './api/options.js';
import { lockNameOf } from './api/redlock-keys.js';
import { observers, type Renewal } from './api/renewal.js';
import { MemoryServer } from './fake/server.js';
import { Redlock, type Settings } from './redlock.js';
import { Quorum } from './transport/quorum.js';

/** A `Lockfence` without a server. Stand-ins with the same client share their locks. */
export class FakeLockfence extends Lockfence {
  readonly #server: MemoryServer;

  /** Fenced writes go to `client`, such as one of ioredis-mock. Of a list, the first is used. */
  constructor(client?: object | object[], defaults?: Defaults) {
    const server = serverFor(Array.isArray(client) ? client[0] : client);
    super(server.asClient, defaults);
    this.#server = server;
  }

  /** Takes a lock away from its holders: their signals abort, and their writes are rejected. False if it was free. */
  breakLock(name: string): boolean {
    checkName(name);
    return breakLock(this.#server, name);
  }
}

/** The `Redlock` of `lockfence/redlock` without a server. */
export class FakeRedlock extends Redlock {
  readonly #server: MemoryServer;

  /** Fenced writes go to the first client. */
  constructor(clients: Iterable<object> = [], settings: Partial<Settings> = {}) {
    const [client] = clients;
    const server = serverFor(client);
    super([server.asClient], { ...settings, redlockKeys: false });
    this.#server = server;
  }

  /** As `FakeLockfence.breakLock`. */
  breakLock(resource: string): boolean {
    return breakLock(this.#server, lockNameOf(resource));
  }
}

const holders = new WeakMap<MemoryServer, Set<Renewal>>();

function serverFor(client: object | undefined): MemoryServer {
  const server = MemoryServer.of(client);
  const renewals = holders.get(server) ?? new Set();
  holders.set(server, renewals);
  observers.set(Quorum.of([server.asClient]), (granted) => {
    for (const renewal of renewals) if (!renewal.isHeld) renewals.delete(renewal);
    renewals.add(granted);
  });
  return server;
}

/** Tells the holders at once. A test should not have to wait for their next check. */
function breakLock(server: MemoryServer, name: string): boolean {
  const wasHeld = server.breakLock(name);
  for (const renewal of holders.get(server) ?? []) {
    if (renewal.terms.name === name) renewal.forfeit(lockLost(name, 'it was broken'));
  }
  return wasHeld;
}
