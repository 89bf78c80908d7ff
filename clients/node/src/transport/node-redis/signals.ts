// The abort signals that take a command out of the queue of a node-redis client.
import { isForData, type Ticket } from '../driver.js';
import { outcomeUnknown } from '../wire.js';
import type { Client, CommandOptions, Signal } from './client.js';

/** The user's signal ends commands for data, but not the requests of locks: an aborted view must still release them. */
export function optionsOf(ticket: Ticket, usual: CommandOptions | undefined, client?: Client): CommandOptions {
  const users = usual?.abortSignal;
  if (users && isForData(ticket)) return { ...usual, abortSignal: users };
  return {
    ...usual,
    abortSignal: users && client ? new OfflineSignal(users, client) : new TicketSignal(ticket, false),
  };
}

/** The options of a write that the client must not queue a second time. */
export function onceOptionsOf(ticket: Ticket, usual: CommandOptions | undefined): CommandOptions {
  return { ...usual, abortSignal: new TicketSignal(ticket, true) };
}

/** It fires when its ticket is aborted. A real AbortSignal takes longer to make than a command does. */
class TicketSignal implements Signal {
  #wasQueued = false;

  /** The client looks at the signal before it queues a command, and listens to it afterwards. `isOnce` uses that. */
  constructor(
    readonly ticket: Ticket,
    readonly isOnce: boolean,
  ) {}

  get aborted(): boolean {
    if (this.isOnce && this.#wasQueued) throw outcomeUnknown();
    return this.ticket.aborted;
  }

  addEventListener(_: string, listener: () => void): void {
    this.#wasQueued = true;
    this.ticket.onAbort = listener;
  }

  removeEventListener(): void {
    this.ticket.onAbort = undefined;
  }
}

/** The user's signal, but only while the client is offline. The client's `close` would wait for what it has queued. */
class OfflineSignal implements Signal {
  #listener?: () => void;
  readonly #forward = () => this.aborted && this.#listener?.();

  constructor(
    readonly users: Signal,
    readonly client: Client,
  ) {}

  get aborted(): boolean {
    return this.users.aborted && !this.client.isReady;
  }

  addEventListener(event: 'abort', listener: () => void): void {
    this.#listener = listener;
    this.users.addEventListener(event, this.#forward);
  }

  removeEventListener(event: 'abort'): void {
    this.users.removeEventListener(event, this.#forward);
  }
}
