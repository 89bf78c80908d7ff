// Sends commands that a server runs only if tokens are valid: by the module's commands, or by the script.
import type { Value, Words } from '../transport/driver.js';
import type { Server } from '../transport/server.js';
import { codeOf, errorOf, explained, isUnknownCommand, notConfirmed, unlessQueued } from '../transport/wire.js';
import { warnOnce } from '../warnings.js';
import { Fenced, partlyApplied } from './errors.js';
import { checkExact, ownForm } from './replies.js';
import { type Claim, type CommandMode, checkWords, ScriptRunner } from './script-runner.js';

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
    const script = ScriptRunner.of(this.server);
    const [first] = this.#claims;
    // For several fences, the first one shows whether the server has the module, or is a proxy.
    if (first && script.hasModule) {
      try {
        await this.#send('FENCE.ADVANCE', first, expiry === undefined ? [] : ['PX', expiry]);
        if (this.#direct) return;
      } catch (error) {
        if (isUnknownCommand(error)) await script.onMissingModule(first.key);
        else if (codeOf(error) !== 'NOPERM' && codeOf(error) !== 'WRONGTYPE') throw error;
      }
    }
    this.#direct = undefined;
    await script.advance(this.#claims, expiry).catch(rethrow);
  }

  async write(args: Value[]): Promise<unknown> {
    if (!this.#direct) return this.call(['SET', ...args]);
    return this.#send('FENCE.WRITE', this.#direct, this.#converted(['SET', ...args]).slice(1));
  }

  async call(given: Words): Promise<unknown> {
    const words = this.#converted(given);
    const { driver } = this.server;
    const reply = this.#direct
      ? await this.#send('FENCE.CALL', this.#direct, words)
      : ownForm(driver, words, (await this.#runScript(`${this.#kind}:call`, [words]))[0]);
    checkExact(driver, [words], [reply]);
    return reply;
  }

  async check(): Promise<void> {
    await (this.#direct ? this.#send('FENCE.CHECK', this.#direct, []) : this.run([]));
  }

  /** Rejects with CROSSSLOT or NOPERM unless one script can check all fences. */
  async checkTogether(): Promise<void> {
    await ScriptRunner.of(this.server).find(this.#claims, this.#claims[0]?.key).catch(rethrow);
  }

  /** Runs the commands in one step. */
  async run(commands: readonly Words[]): Promise<unknown[]> {
    const replies = await this.#runScript(this.#kind, commands);
    checkExact(this.server.driver, commands, replies);
    return replies;
  }

  #runScript(mode: CommandMode, commands: readonly Words[]): Promise<unknown[]> {
    return ScriptRunner.of(this.server).run(mode, this.#claims, commands).then(warnIfDamaged, rethrow);
  }

  /** Programs rely on their driver's conversions, such as of lists, under one token on a server with the module. */
  #converted(given: Words): Words {
    const hasOneToken = this.#claims.every(({ token }) => token === this.#claims[0]?.token);
    const mayConvert = hasOneToken && ScriptRunner.of(this.server).hasModule;
    const words = ((mayConvert && this.server.driver.convert?.(given)) || given) as Words;
    checkWords(words);
    return words;
  }

  async #send(command: string, { key, token }: Claim, args: readonly Value[]): Promise<unknown> {
    const kind = command === 'FENCE.WRITE' || command === 'FENCE.CALL' ? 'write' : 'fence';
    try {
      const words: Words = [command, key, token, ...args];
      const reply = await this.server.sendDeferrable(kind, key, words, undefined, this.#kind === 'lock');
      return kind === 'write' ? warnIfDamaged(reply) : unlessQueued(reply);
    } catch (error) {
      // WRONGTYPE: the lock's key was overwritten. Writes can also get it because of their data.
      if (command === 'FENCE.CHECK' && codeOf(error) === 'WRONGTYPE') throw fenced(error);
      if (isUnknownCommand(error)) errorOf(error).message = explained(errorOf(error));
      return rethrow(error);
    }
  }
}

function warnIfDamaged<T>(reply: T): T {
  if (Array.isArray(reply)) reply.forEach(warnIfDamaged);
  if (typeof reply === 'string' && reply.includes('\ufffd'))
    warnOnce("a fenced command's reply seems to be binary, and the client has decoded it as text: ask it for Buffers");
  return reply;
}

function rethrow(error: unknown): never {
  const code = codeOf(error);
  if (code === 'PARTIAL') throw partlyApplied(errorOf(error));
  // Callers take a server's error reply to mean that nothing has run.
  if (code === 'UNCONFIRMED') throw notConfirmed(error);
  throw code === 'FENCED' ? fenced(error) : error;
}

function fenced(cause: unknown): Fenced {
  return new Fenced(`${errorOf(cause).message}. Stop working.`, { cause });
}
