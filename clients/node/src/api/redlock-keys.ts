// The keys that `redlock` itself takes. They keep out the processes that still use it.
import { count, majorityOf } from '../protocol/settings.js';
import { ignore } from '../transport/driver.js';
import type { Quorum } from '../transport/quorum.js';
import type { Server } from '../transport/server.js';
import { errorOf } from '../transport/wire.js';
import { Alarm, now } from './clock.js';
import { noQuorum } from './errors.js';
import { gather } from './patience.js';

/** The value of a key that does not exist. */
const NO_KEY = '';
const RENEWAL_FACTOR = 1 / 3;

const CHANGE = `
  for _, key in ipairs(KEYS) do
    if (redis.call('GET', key) or '') ~= ARGV[1] then return 0 end
  end
  for _, key in ipairs(KEYS) do
    if ARGV[2] == '' then redis.call('DEL', key) else redis.call('SET', key, ARGV[2], 'PX', ARGV[3]) end
  end
  return 1`;

interface Keys {
  readonly resources: readonly string[];
  readonly value: string;
}

/** The lock of a resource: a name that redlock does not use, in the same slot of a cluster. */
export function lockNameOf(resource: string): string {
  return /\{.+\}/.test(resource) ? `lockfence:${resource}` : `lockfence:{${resource}}`;
}

/** A change resolves with whether a majority of the servers has made it. It rejects if no majority has answered. */
export class RedlockKeys {
  readonly #quorum: Quorum;
  readonly #onError: (error: unknown) => void;
  readonly #outages = new WeakSet<Error>();

  constructor(quorum: Quorum, onError: (error: unknown) => void) {
    this.#quorum = quorum;
    this.#onError = onError;
  }

  async take(keys: Keys, duration: number): Promise<boolean> {
    const isTaken = await this.#change(keys, NO_KEY, keys.value, duration).catch((outage) => {
      void this.delete(keys);
      throw outage;
    });
    if (!isTaken) await this.delete(keys); // Some servers may have set them.
    return isTaken;
  }

  renew(keys: Keys, duration: number): Promise<boolean> {
    return this.#change(keys, keys.value, keys.value, duration);
  }

  /** Renews the keys until it is stopped. Calls `onLoss` if they may have expired, with the outage if there is one. */
  keep(keys: Keys, duration: number, onLoss: (outage?: Error) => void): { stop(): void } {
    let renewedAt = now();
    const renew = async () => {
      const sentAt = now();
      alarm.set(sentAt + duration * RENEWAL_FACTOR);
      const result = await this.renew(keys, duration).catch(errorOf);
      if (result === true) renewedAt = sentAt;
      else if (sentAt > renewedAt + duration) onLoss(result || undefined);
    };
    const alarm = new Alarm(() => void renew());
    alarm.set(renewedAt + duration * RENEWAL_FACTOR);
    return { stop: () => alarm.clear() };
  }

  /** Keys that it cannot delete expire. */
  async delete(keys: Keys): Promise<void> {
    await this.#change(keys, keys.value, NO_KEY, 0).catch(ignore);
  }

  /** Whether this error only sums up those that `onError` gets. */
  hasReported(error: Error): boolean {
    return this.#outages.has(error);
  }

  async #change({ resources, value }: Keys, from: string, to: string, duration: number): Promise<boolean> {
    const { servers } = this.#quorum;
    const kind = from === NO_KEY ? 'ask' : to === NO_KEY ? 'release' : 'extend';
    const change = async (server: Server) => {
      const keys = resources.map((resource) => server.keyOf(resource));
      const words = ['EVAL', CHANGE, keys.length, ...keys, from, to, Math.ceil(duration)] as const;
      try {
        return Number(await server.send(kind, keys[0] ?? '', words, value)) === 1;
      } catch (error) {
        if (to !== NO_KEY) this.#onError(error);
        throw error;
      }
    };
    const isAgreed = (votes: boolean[], on: boolean) =>
      count(votes, (vote) => vote === on) >= majorityOf(servers.length);
    const isDecided = (votes: boolean[]) => isAgreed(votes, true) || isAgreed(votes, false);
    const { answers, failures } = await gather(this.#quorum, resources[0] ?? '', servers.map(change), isDecided);
    // A server that has failed may still have the keys.
    const isOpen = kind === 'extend' && answers.length < servers.length && !isDecided(answers);
    if (answers.length < majorityOf(servers.length) || isOpen) {
      const outage = noQuorum(this.#quorum, resources.join(), kind === 'ask' ? 'acquired' : 'extended', failures);
      this.#outages.add(outage);
      throw outage;
    }
    return isAgreed(answers, true);
  }
}
