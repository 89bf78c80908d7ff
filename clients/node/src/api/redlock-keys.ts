// The keys that `redlock` itself takes. They keep out the processes that still use it.
import { count, majorityOf } from '../protocol/settings.js';
import type { Quorum } from '../transport/quorum.js';
import type { Server } from '../transport/server.js';
import { Alarm, now } from './clock.js';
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

/** A change resolves with whether a majority of the servers has made it. */
export class RedlockKeys {
  readonly #quorum: Quorum;
  readonly #onError: (error: unknown) => void;

  constructor(quorum: Quorum, onError: (error: unknown) => void) {
    this.#quorum = quorum;
    this.#onError = onError;
  }

  async take(keys: Keys, duration: number): Promise<boolean> {
    if (await this.#change(keys, NO_KEY, keys.value, duration)) return true;
    await this.delete(keys); // Some servers may have set them.
    return false;
  }

  renew(keys: Keys, duration: number): Promise<boolean> {
    return this.#change(keys, keys.value, keys.value, duration);
  }

  /** Renews the keys until it is stopped. Calls `onLoss` if they may have expired. */
  keep(keys: Keys, duration: number, onLoss: () => void): { stop(): void } {
    let renewedAt = now();
    const renew = async () => {
      const sentAt = now();
      alarm.set(sentAt + duration * RENEWAL_FACTOR);
      if (await this.renew(keys, duration)) renewedAt = sentAt;
      else if (sentAt > renewedAt + duration) onLoss();
    };
    const alarm = new Alarm(() => void renew());
    alarm.set(renewedAt + duration * RENEWAL_FACTOR);
    return { stop: () => alarm.clear() };
  }

  delete(keys: Keys): Promise<boolean> {
    return this.#change(keys, keys.value, NO_KEY, 0);
  }

  async #change({ resources }: Keys, from: string, to: string, duration: number): Promise<boolean> {
    const { servers } = this.#quorum;
    const change = async (server: Server) => {
      const keys = resources.map((resource) => server.keyOf(resource));
      const words = ['EVAL', CHANGE, keys.length, ...keys, from, to, Math.ceil(duration)] as const;
      try {
        return Number(await server.driver.send(keys[0] ?? '', words)) === 1;
      } catch (error) {
        if (to !== NO_KEY) this.#onError(error);
        throw error;
      }
    };
    const isAgreed = (votes: boolean[], on: boolean) =>
      count(votes, (vote) => vote === on) >= majorityOf(servers.length);
    const { answers } = await gather(servers.map(change), (votes) => isAgreed(votes, true) || isAgreed(votes, false));
    return isAgreed(answers, true);
  }
}
