// Fenced writes, as locks, groups and fences offer them.
import type { Value, Words } from '../transport/driver.js';
import type { Server } from '../transport/server.js';
import { Guard } from './guard.js';
import type { Renewal } from './renewal.js';

/** Collects the commands of a transaction. */
export interface Transaction {
  /** `SET key value`, with its options. */
  write(key: string, value: Value, ...options: Value[]): Transaction;
  call(command: string, ...args: Value[]): Transaction;
}

/** Writes under tokens. The server refuses them with Fenced once a later holder has one of the locks. */
export class Writer {
  readonly #guard: () => Guard;

  /** @internal `guard` is called before each request, and throws if none may be sent. */
  constructor(guard: () => Guard) {
    this.#guard = guard;
  }

  /** `SET key value`, with its options: `write('state', 'paid', 'EX', 60)`. */
  async write(key: string, value: Value, ...options: Value[]): Promise<unknown> {
    const guard = this.#guard();
    return guard.write([guard.server.keyOf(key), value, ...options]);
  }

  /**
   * Any other command: `call('HSET', 'invoice', 'state', 'paid')`, or a read on which a write depends.
   *
   * If the connection breaks, it rejects, and may or may not have run. No write is sent twice.
   */
  async call(command: string, ...args: Value[]): Promise<unknown> {
    const guard = this.#guard();
    checkNoPrefix(guard.server);
    return guard.call([command, ...args]);
  }

  /** Rejects with Fenced if a write would. It passes on an expired lease: before an email, use `extend`. */
  async check(): Promise<void> {
    await this.#guard().check();
  }

  /**
   * Checks every token and runs the commands that `build` adds, all in one step, or changes nothing. Resolves with their
   * replies. As in `MULTI`, a command's own error does not undo the commands before it: it is a PartlyApplied.
   */
  async transaction(build: (tx: Transaction) => unknown): Promise<unknown[]> {
    if (typeof build !== 'function') throw new TypeError('transaction() takes a function that adds the commands');
    const { server } = this.#guard();
    const commands: Words[] = [];
    let isOpen = true;
    const add = (words: Words) => {
      if (!isOpen) throw new Error('this transaction has ended: add all commands before its function returns');
      commands.push(words);
      return tx;
    };
    const tx: Transaction = {
      write: (key, ...args) => add(['SET', server.keyOf(key), ...args]),
      call(...words) {
        checkNoPrefix(server);
        return add(words);
      },
    };
    try {
      // Without a promise to wait for, the transaction is sent before the program's next command.
      const built = build(tx);
      if (typeof Object(built).then === 'function') await built;
    } finally {
      isOpen = false;
    }
    return this.#guard().run(commands);
  }
}

/** Writes under one lock's token. */
export class Fence extends Writer {
  readonly #advance: () => Promise<void>;

  /** @internal */
  constructor(
    guard: () => Guard,
    readonly name: string,
    readonly token: number,
    advance = () => guard().check(),
  ) {
    super(guard);
    this.#advance = advance;
  }

  /** Makes the fence again, as `lock.fence` did. For a lock, or once the lock has ended, this is `check`. */
  async advance(): Promise<this> {
    await this.#advance();
    return this;
  }
}

/** The guard for data on the locks' own server. */
export function guardOfLocks(renewals: readonly Renewal[]): Guard {
  const server = renewals[0]?.quorum.only;
  if (!server) throw new Error('the servers of a quorum hold no data: use lock.fence(redis)');
  const claims = renewals.map(({ terms, token }) => ({ key: server.keyOf(terms.name), token }));
  return new Guard(server, 'lock', claims);
}

/** Only the server knows which words of a command are keys. */
function checkNoPrefix({ driver }: Server): void {
  if (driver.prefix)
    throw new Error(
      'call() does not work with a client that has a keyPrefix: use a client without one, and put the prefix before names and keys',
    );
}
