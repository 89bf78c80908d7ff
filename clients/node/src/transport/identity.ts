// Which server a client leads to. Two clients of one server would give it two votes in a quorum.
import type { Driver, Send } from './driver.js';
import { codeOf } from './wire.js';

/** INFO has no key. */
const ANY_KEY = '';

export class Identity {
  readonly #driver: Driver;
  readonly #send: Send;
  #known?: { readonly route: unknown; readonly runId: string | undefined };
  #asking?: Promise<void>;

  constructor(driver: Driver, send: Send) {
    this.#driver = driver;
    this.#send = send;
  }

  /** The server's `run_id`; undefined while it is not known, or if the user may not run INFO. */
  get runId(): string | undefined {
    return this.#isKnown ? this.#known?.runId : undefined;
  }

  /** Asks the server if the client has reconnected since it last did. Otherwise returns undefined. */
  learn(): Promise<void> | undefined {
    if (this.#isKnown || this.#driver.isCluster) return undefined;
    this.#asking ??= this.#ask().finally(() => {
      this.#asking = undefined;
    });
    return this.#asking;
  }

  get #isKnown(): boolean {
    return this.#known !== undefined && this.#known.route === this.#driver.route(ANY_KEY);
  }

  async #ask(): Promise<void> {
    let runId: string | undefined;
    try {
      runId = /^run_id:(\w+)/m.exec(String(await this.#send('ask', ANY_KEY, ['INFO', 'server'])))?.[1];
    } catch (error) {
      const isForbidden = codeOf(error) === 'NOPERM' || codeOf(error) === 'ERR';
      if (!isForbidden) return;
    }
    this.#known = { route: this.#driver.route(ANY_KEY), runId };
  }
}
