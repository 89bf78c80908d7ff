// The time that a caller has waited in the local queue, which the server learns from the option WAITED.
import type { Reply, Request } from './message.js';

/** The reply of module 2.0.0, which changes nothing. */
const ONLY_FOR_READERS = 'ERR WAITED needs SHARED';

/** The waiters of one local queue share it, so a later queue finds out if the module has been upgraded. */
export interface Support {
  isOnlyForReaders: boolean;
}

export function refusesWaited(reply: Reply): boolean {
  return reply.kind === 'failed' && reply.error.message === ONLY_FOR_READERS;
}

/** The server counts each WAITED in its statistics, so an attempt sends it only until a request is answered. */
export class LocalWait {
  #ms: number;
  readonly #support: Support;

  constructor(ms: number, support: Support) {
    this.#ms = ms;
    this.#support = support;
  }

  /** For the next request. */
  get ms(): number | undefined {
    return this.#ms > 0 && !this.#support.isOnlyForReaders ? this.#ms : undefined;
  }

  onReply({ command }: Request, reply: Reply): void {
    if (!('waited' in command && command.waited)) return;
    if (refusesWaited(reply)) this.#support.isOnlyForReaders = true;
    else if (reply.kind !== 'failed') this.#ms = 0;
  }
}
