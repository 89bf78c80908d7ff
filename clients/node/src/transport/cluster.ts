// What both drivers need for a cluster.
import { clearInterval, setInterval } from '../builtins.js';
import { codeOf } from './wire.js';

const SLOTS = 16_384;
const CRC16_POLYNOMIAL = 0x1021;
const OVERDUE_MS = 250;

/** The slot of a key: the CRC16 of what is in its first braces, or of the whole key. */
export function slotOf(key: string): number {
  let crc = 0;
  for (const byte of Buffer.from(/^[^{]*\{([^}]+)\}/.exec(key)?.[1] ?? key)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc << 1) ^ (crc & 0x8000 ? CRC16_POLYNOMIAL : 0);
  }
  return crc & (SLOTS - 1);
}

/**
 * Lets a client read the cluster's map again while requests fail or are overdue. By itself it learns of a failover only
 * from the old primary, which may hang or be cut off.
 */
export class ClusterWatch {
  readonly #refresh: (key: string) => void;
  /** The requests without an answer, the oldest first. */
  readonly #open = new Set<{ readonly key: string; readonly tick: number }>();
  #failedKey?: string;
  #tick = 0;
  #timer?: NodeJS.Timeout;

  /** `refresh` gets a key whose primary is in doubt. */
  constructor(refresh: (key: string) => void) {
    this.#refresh = refresh;
  }

  async watch(key: string, answer: Promise<unknown>): Promise<unknown> {
    const request = { key, tick: this.#tick };
    this.#open.add(request);
    this.#timer ??= setInterval(() => this.#look(), OVERDUE_MS).unref();
    try {
      return await answer;
    } catch (error) {
      const code = codeOf(error);
      if (code === undefined || code === 'CLUSTERDOWN') this.#failedKey = key;
      throw error;
    } finally {
      this.#open.delete(request);
    }
  }

  #look(): void {
    const [oldest] = this.#open;
    const key = oldest && oldest.tick < this.#tick ? oldest.key : this.#failedKey;
    this.#failedKey = undefined;
    this.#tick++;
    if (key !== undefined) this.#refresh(key);
    if (!oldest) {
      clearInterval(this.#timer);
      this.#timer = undefined;
    }
  }
}
