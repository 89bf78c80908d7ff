// Fakes for the tests of your own code. They need no server: locks, queues and tokens live in memory.
import { lockLost } from './api/errors.js';
import { type Defaults, Lockfence } from './api/lockfence.js';
import { checkName } from './api/options.js';
import { lockNameOf } from './api/redlock-keys.js';
import { grantListeners, type Renewal } from './api/renewal.js';
import { MemoryServer } from './fake/server.js';
import { type Options, Redlock } from './redlock.js';
import { Quorum } from './transport/quorum.js';
import type { Redis } from './transport/server.js';

/** An in-memory `Lockfence` for tests, which needs no server. Fakes that use the same client share their locks. */
export class FakeLockfence extends Lockfence {
  readonly #servers: readonly MemoryServer[];

  /**
   * Creates a fake that sends fenced commands to `client`.
   *
   * @param client - A client for your data, such as an ioredis-mock instance. Pass an array to simulate a quorum.
   * @param defaults - Options for all locks, which each call can override.
   */
  constructor(client?: object | object[], defaults?: Defaults) {
    const servers = serversFor(Array.isArray(client) ? client : [client]);
    super(clientsOf(servers), defaults);
    this.#servers = servers;
  }

  /**
   * Takes a lock away from its holders, to simulate a lost lock. Their signals are aborted immediately, and their
   * writes through the lock are rejected.
   *
   * @returns Whether the lock was held.
   */
  breakLock(name: string): boolean {
    checkName(name);
    return breakLock(this.#servers, name);
  }
}

/** An in-memory version of `Redlock` from `lockfence/redlock`, for tests without a server. */
export class FakeRedlock extends Redlock {
  readonly #servers: readonly MemoryServer[];

  /** Creates a fake. Pass one client to receive the fenced writes, or several to simulate a quorum. */
  constructor(clients: Iterable<object> = [], settings: Options = {}) {
    const servers = serversFor([...clients]);
    super(clientsOf(servers), { ...settings, redlockKeys: false });
    this.#servers = servers;
  }

  /** Takes a resource's lock away from its holders, to simulate a lost lock. Returns whether it was held. */
  breakLock(resource: string): boolean {
    return breakLock(this.#servers, lockNameOf(resource));
  }
}

const holders = new WeakMap<MemoryServer, Set<Renewal>>();

/** One server for each client, and at least one. */
function serversFor(clients: readonly (object | undefined)[]): MemoryServer[] {
  const first = MemoryServer.of(clients[0]);
  const servers = first.quorumOf(Math.max(clients.length, 1));
  const renewals = holders.get(first) ?? new Set();
  for (const server of servers) holders.set(server, renewals);
  grantListeners.set(Quorum.of(clientsOf(servers)), (granted) => {
    for (const renewal of renewals) if (!renewal.isHeld) renewals.delete(renewal);
    renewals.add(granted);
  });
  return servers;
}

function clientsOf(servers: readonly MemoryServer[]): Redis[] {
  return servers.map((server) => server.asClient);
}

/** Tells the holders at once. A test should not have to wait for their next check. */
function breakLock(servers: readonly MemoryServer[], name: string): boolean {
  const wasHeld = servers.map((server) => server.breakLock(name)).includes(true);
  for (const renewal of holders.get(servers[0] as MemoryServer) ?? []) {
    if (renewal.terms.name === name) renewal.forfeit(lockLost(name, 'it was broken'));
  }
  return wasHeld;
}
