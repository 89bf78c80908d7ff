// One router's way past the user's connection.
//
// Each view of a node-redis client has its own routers, and a program can make a view for each request. A connection for
// each of them would use up the server's `maxclients`, so the detours of one client take turns at a few lines.
import type { Driver, Words } from './driver.js';
import { Line } from './line.js';

/** For each client and purpose. A held reply holds up its whole line, so one line would slow many views down. */
const LINES_MAX = 8;

interface Shared {
  readonly line: Line;
  /** The `onChange` of the detours that wait for the line to connect. */
  readonly waiting: Set<() => void>;
  /** The one detour that passes its ticks on, for as long as the line needs them. */
  keeper?: Detour | undefined;
}

/** By client and purpose. The line whose turn is next comes first. */
const clients = new WeakMap<object, Map<string, Shared[]>>();

export class Detour {
  readonly #driver: Driver;
  readonly #onChange: () => void;
  readonly #purpose: string | undefined;
  #shared?: Shared;
  #open = 0;

  /** `onChange` is called when an attempt to connect has ended. Without a `purpose`, it has a line to itself. */
  constructor(driver: Driver, onChange: () => void, purpose?: string) {
    this.#driver = driver;
    this.#onChange = onChange;
    this.#purpose = purpose;
  }

  /** Undefined until `prepare` is called. */
  get line(): Line | undefined {
    return this.#shared?.line;
  }

  /** The requests of other detours on its line do not count. */
  get isBusy(): boolean {
    return this.#open > 0;
  }

  /** Whether it still needs ticks. */
  get isInUse(): boolean {
    return this.#shared?.keeper === this;
  }

  /** Whether `send` can be called. Otherwise it connects. */
  prepare(key: string): boolean {
    this.#shared ??= nextLine(this.#driver, this.#purpose);
    this.#shared.keeper ??= this;
    const isReady = this.#shared.line.prepare(key);
    if (!isReady) this.#shared.waiting.add(this.#onChange);
    return isReady;
  }

  async send(words: Words): Promise<unknown> {
    this.#open++;
    try {
      return await this.line?.send(words);
    } finally {
      this.#open--;
    }
  }

  /** A router that still waits must call `prepare` again afterwards. */
  tick(): void {
    const shared = this.#shared;
    if (!shared) return;
    shared.waiting.delete(this.#onChange);
    if (shared.keeper && shared.keeper !== this) return;
    shared.line.tick();
    shared.keeper = shared.line.isInUse ? this : undefined;
  }
}

function nextLine(driver: Driver, purpose: string | undefined): Shared {
  if (!driver.origin || !purpose) return newLine(driver);
  const purposes = clients.get(driver.origin) ?? new Map<string, Shared[]>();
  clients.set(driver.origin, purposes);
  const lines = purposes.get(purpose) ?? [];
  purposes.set(purpose, lines);
  const next = lines.length < LINES_MAX ? newLine(driver) : (lines.shift() as Shared);
  lines.push(next);
  return next;
}

function newLine(driver: Driver): Shared {
  const waiting = new Set<() => void>();
  const line = new Line(driver, () => {
    for (const onChange of waiting) onChange();
  });
  return { line, waiting };
}
