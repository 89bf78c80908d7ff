// Sends commands that a server runs only if tokens are valid: by the module's commands, or by the script.
import { createHash } from '../builtins.js';
import { slotOf } from '../transport/cluster.js';
import type { Value, Words } from '../transport/driver.js';
import type { Server } from '../transport/server.js';
import { codeOf, errorOf } from '../transport/wire.js';
import { Fenced, quoted } from './errors.js';
import { SCRIPT } from './script.js';

const SCRIPT_SHA = createHash('sha1').update(SCRIPT).digest('hex');
const NO_EXPIRY = '';

const withScript = new WeakSet<Server>();
const withoutModule = new WeakSet<Server>();

/** A lock or a fence, and the holder's token. */
export interface Claim {
  readonly name: string;
  readonly token: number;
}

export class Guard {
  readonly #kind: 'lock' | 'fence';
  readonly #claims: readonly Claim[];
  /** The claim, if the module's commands can check it. They take one token, and no fence that the script has made. */
  #direct: Claim | undefined;

  constructor(
    readonly server: Server,
    kind: 'lock' | 'fence',
    claims: readonly Claim[],
    /** For how many ms `advance` makes fences. */
    readonly expiry?: number,
  ) {
    this.#kind = kind;
    this.#claims = claims;
    this.#direct = claims.length === 1 ? claims[0] : undefined;
  }

  /** Makes the server reject all earlier holders. */
  async advance(): Promise<void> {
    const { expiry } = this;
    if (this.#direct && !withoutModule.has(this.server)) {
      try {
        await this.#send('FENCE.ADVANCE', this.#direct, expiry === undefined ? [] : ['PX', expiry]);
        return;
      } catch (error) {
        if (/^ERR unknown command/i.test(errorOf(error).message)) withoutModule.add(this.server);
        else if (codeOf(error) !== 'NOPERM' && codeOf(error) !== 'WRONGTYPE') throw error;
      }
    }
    this.#direct = undefined;
    await this.#runScript('advance', expiry ?? NO_EXPIRY, []);
  }

  async write(args: Value[]): Promise<unknown> {
    return this.#direct ? this.#send('FENCE.WRITE', this.#direct, args) : this.call(['SET', ...args]);
  }

  async call(words: Words): Promise<unknown> {
    return this.#direct ? this.#send('FENCE.CALL', this.#direct, words) : (await this.run([words]))[0];
  }

  async check(): Promise<void> {
    await (this.#direct ? this.#send('FENCE.CHECK', this.#direct, []) : this.run([]));
  }

  /** Runs the commands in one step. */
  run(commands: readonly Words[]): Promise<unknown[]> {
    return this.#runScript(this.#kind, NO_EXPIRY, commands);
  }

  async #send(command: string, { name, token }: Claim, args: readonly Value[]): Promise<unknown> {
    const key = this.server.keyOf(name);
    try {
      return await this.server.driver.send(key, [command, key, token, ...args]);
    } catch (error) {
      // WRONGTYPE: the lock's key was overwritten. Writes can also get it because of their data.
      const code = codeOf(error);
      throw code === 'FENCED' || (command === 'FENCE.CHECK' && code === 'WRONGTYPE') ? fenced(error) : error;
    }
  }

  async #runScript(mode: string, expiry: Value, commands: readonly Words[]): Promise<unknown[]> {
    const keys = this.#claims.map(({ name }) => this.server.keyOf(name));
    const [first = ''] = keys;
    const apart = this.server.driver.isCluster ? keys.find((key) => slotOf(key) !== slotOf(first)) : undefined;
    if (apart !== undefined) {
      const remedy = 'give them the same part in braces; nothing was changed';
      throw new Error(`CROSSSLOT ${quoted(apart)} is not in the slot of ${quoted(first)}: ${remedy}`);
    }
    const tokens = this.#claims.map(({ token }) => token);
    const args = [keys.length, ...keys, mode, expiry, ...tokens, ...commands.flatMap(counted)];
    try {
      return (await this.#eval(first, args)) as unknown[];
    } catch (error) {
      throw codeOf(error) === 'FENCED' ? fenced(error) : error;
    }
  }

  /** Sends the script's text the first time, so that even that takes one round trip. */
  async #eval(key: string, args: readonly Value[]): Promise<unknown> {
    const { server } = this;
    try {
      if (withScript.has(server)) return await server.driver.sendOnce(key, ['EVALSHA', SCRIPT_SHA, ...args]);
    } catch (error) {
      if (codeOf(error) !== 'NOSCRIPT') throw error;
    }
    withScript.add(server);
    return server.driver.sendOnce(key, ['EVAL', SCRIPT, ...args]);
  }
}

/** A command as the script takes it. ioredis would flatten a list, whose items would then be read as commands. */
function counted(words: Words): Value[] {
  for (const word of words) {
    if (typeof word === 'string' || typeof word === 'number' || Buffer.isBuffer(word)) continue;
    throw new TypeError(`the words of ${quoted(words[0])} must be strings, numbers or Buffers; nothing was changed`);
  }
  return [words.length, ...words];
}

function fenced(cause: unknown): Fenced {
  return new Fenced(`${errorOf(cause).message}. Stop working.`, { cause });
}
