// The command queue of node-redis 5 breaks if cancelling two commands empties it. The application's commands then hang.
//
// So the library applies the client's timeout and abort signal itself, and cancels a command only while an anchor is in
// the queue: a harmless command that is never cancelled. For the router's cancellations, its sounding does that job.
import { clearTimeout, setImmediate, setTimeout } from '../../builtins.js';
import { type Driver, ignore, type Kind, type Ticket } from '../driver.js';
import { isAborted } from '../wire.js';
import { type CommandOptions, hasLimits } from './client.js';

const TIMED_OUT = "nothing was sent: the command's timeout ended in the client's queue";

/** By client and route. All views of a client share its queues. */
const allAnchors = new WeakMap<object, Map<unknown, Ticket>>();

/** `options` are those that the client would apply to the driver's commands. */
export function guardOldQueue(driver: Driver, options: CommandOptions): Driver {
  if (!hasLimits(options)) return driver;
  return {
    ...driver,
    send(key, words, ticket) {
      const limited = new LimitedTicket(ticket, options, () => anchorOf(driver, key));
      return driver.send(key, words, limited).catch((error) => {
        throw limited.hasTimedOut && isAborted(error) ? new Error(TIMED_OUT) : error;
      });
    },
  };
}

/** The ticket of the anchor on the way to this key. Its `onAbort` is set while it is in the queue. */
function anchorOf(driver: Driver, key: string): Ticket {
  const client = driver.origin ?? driver;
  const anchors = allAnchors.get(client) ?? new Map<unknown, Ticket>();
  allAnchors.set(client, anchors);
  const route = driver.route(key);
  const known = anchors.get(route);
  if (known?.onAbort) return known;
  const anchor: Ticket = { kind: 'ask', aborted: false, hasOwnLimits: true };
  anchors.set(route, anchor);
  void driver
    .send(key, ['PING'], anchor)
    .catch(ignore)
    .then(() => anchors.get(route) === anchor && anchors.delete(route));
  return anchor;
}

/** Like the client's own limits, these apply only while the command is in the queue. */
class LimitedTicket implements Ticket {
  readonly hasOwnLimits = true;
  readonly kind: Kind;
  hasTimedOut = false;
  readonly #ticket: Ticket;
  readonly #signal: AbortSignal | undefined;
  readonly #timeout: number | undefined;
  readonly #anchor: () => Ticket;
  #timer: NodeJS.Timeout | undefined;

  constructor(ticket: Ticket, { abortSignal, timeout }: CommandOptions, anchor: () => Ticket) {
    this.kind = ticket.kind;
    this.#ticket = ticket;
    this.#signal = ticket.isCleanup ? undefined : (abortSignal as AbortSignal | undefined);
    this.#timeout = timeout;
    this.#anchor = anchor;
  }

  get aborted(): boolean {
    return this.#ticket.aborted || this.#signal?.aborted === true;
  }

  set onAbort(dequeue: (() => void) | undefined) {
    this.#onDequeued();
    if (!dequeue) return;
    this.#ticket.onAbort = () => {
      // Removing a command twice would break the queue, too.
      this.#onDequeued();
      dequeue();
    };
    this.#signal?.addEventListener('abort', this.#cancel);
    if (this.#timeout) this.#timer = setTimeout(() => this.#timeOut(), this.#timeout);
  }

  #onDequeued(): void {
    this.#ticket.onAbort = undefined;
    this.#signal?.removeEventListener('abort', this.#cancel);
    clearTimeout(this.#timer);
  }

  #timeOut(): void {
    this.hasTimedOut = true;
    this.#cancel();
  }

  /** If the queue does not take the anchor, the command stays there, and its caller gets the server's reply. */
  readonly #cancel = (): void => {
    const anchor = this.#anchor();
    // A cluster or Sentinel client queues a command only after some promises have settled.
    setImmediate(() => anchor.onAbort && this.#ticket.onAbort?.());
  };
}
