// Keys that lead to one primary of a cluster. They take a confirmation there after the slot of its own key has moved.
import { slotOf } from './cluster.js';

/** Of each kind. One is not enough: a resharding moves many slots, and the client hears of that late. */
const KEYS_MAX = 4;
/** The numbers with so many binary digits take a key to each slot once. */
const DIGITS = 14;
/** A key up to the end of what decides its slot. */
const UP_TO_END_OF_TAG = /^[^{]*\{[^}]+(?=\})|^.*/s;

export class SpareKeys {
  readonly #leadsHere: (key: string) => boolean;
  /** The latest of the program's own keys, by slot. Its user may be allowed no others. */
  readonly #used = new Map<number, string>();
  /** Made in advance: after a MOVED, ioredis briefly gives that slot's whole range to the new server. */
  #madeUp?: readonly string[];

  constructor(leadsHere: (key: string) => boolean) {
    this.#leadsHere = leadsHere;
  }

  onUsed(key: string): void {
    this.#madeUp ??= this.#keysLike(key);
    this.#used.set(slotOf(key), key);
    const [oldest] = this.#used.size > KEYS_MAX ? this.#used.keys() : [];
    if (oldest !== undefined) this.#used.delete(oldest);
  }

  /** Keys of other slots. Some of them may have moved too, or be forbidden. */
  insteadOf(key: string): string[] {
    const spares = new Set([...this.#used.values(), ...(this.#madeUp ?? []), ...this.#keysLike(key)]);
    return [...spares].filter((spare) => slotOf(spare) !== slotOf(key));
  }

  /** They have only a number more than `key`, so that the patterns of the user's permissions are likely to fit. */
  #keysLike(key: string): string[] {
    const keys: string[] = [];
    for (let number = 0; number < 2 ** DIGITS && keys.length < KEYS_MAX; number++) {
      const spare = key.replace(UP_TO_END_OF_TAG, (start) => start + number.toString(2).padStart(DIGITS, '0'));
      if (this.#leadsHere(spare)) keys.push(spare);
    }
    return keys;
  }
}
