// The way to one server for all requests that do not block.
//
// Requests go through the user's client, in order with the user's own commands. But the library may not close that
// connection, and after a partition TCP can stay silent for as long again. So while it is silent, requests take a
// detour over a connection of the library's own, which is reset when its requests are given up.
//
// Requests that are stuck in the user's connection still run when it recovers:
//
// - An ACQUIRE or EXTEND would undo what its owner has done since. So that owner's later requests are also put behind it.
// - A write is not given up, and later writes stay behind it. A client with a timeout would give it up, so all of its
//   writes take the detour.
import { clearInterval, clearTimeout, setInterval, setTimeout } from '../builtins.js';
import { NO_ANSWER } from '../protocol/message.js';
import { ANSWER_MS } from '../protocol/timeout.js';
import { Detour } from './detour.js';
import { connectionBroke, type Driver, ignore, isForData, type Kind, type Ticket, type Words } from './driver.js';
import { codeOf, isOffline } from './wire.js';

/** Time is counted in ticks, so that a stall of this process is not blamed on a server. */
const TICK_MS = 250;
const SILENT_TICKS = 4;
const ANSWER_TICKS = ANSWER_MS / TICK_MS + 1;
/** How long a write waits for a client that is at a former primary. */
const MISROUTED_TICKS = 40;

/** The command has not run, and the user's client knows what to do: it follows a redirection, or has logged in. */
const FOR_THE_CLIENT = new Set(['MOVED', 'ASK', 'TRYAGAIN', 'CLUSTERDOWN', 'READONLY', 'LOADING', 'NOAUTH', 'NOPERM']);
/** A partition, which has not spared the user's connection. */
const UNREACHABLE = new Set(['EHOSTUNREACH', 'EHOSTDOWN', 'ENETUNREACH', 'ENETDOWN', 'ETIMEDOUT', 'EAI_AGAIN']);
const MISROUTED = 'nothing was sent: the sentinels name another primary, which the client has not reached yet';

export class Call implements Ticket {
  aborted = false;
  onAbort: Ticket['onAbort'];
  socket: Ticket['socket'];
  via: 'nothing' | 'client' | Detour = 'nothing';
  ticks = 0;
  isSentTwice = false;
  timer: NodeJS.Timeout | undefined;

  constructor(
    readonly kind: Kind,
    readonly key: string,
    readonly words: Words,
    /** The owner whose lease it may change. */
    readonly owner: string | undefined,
    readonly resolve: (answer: unknown) => void,
    readonly reject: (error: unknown) => void,
  ) {}
}

export class Link {
  readonly #driver: Driver;
  /** In a cluster, the route of this link's server. */
  readonly #node: unknown;
  readonly #linkOf: (key: string) => Link;
  readonly #forLocks: Detour;
  /** Apart from the locks' detour, which is reset sooner. */
  readonly #forData: Detour;
  readonly #open = new Set<Call>();
  /** The open calls that are not sent yet, in order. */
  readonly #held = new Set<Call>();
  /** The owners with requests that may be stuck in the user's connection. */
  readonly #stuckOwners = new Set<string>();
  #onClient = 0;
  #writesOnClient = 0;
  /** The open writes that avoid the user's connection. */
  readonly #writesApart = new Set<Call>();
  #quietTicks = 0;
  #isSilent = false;
  /** An open request whose answer will show that the user's connection is back. */
  #sounding?: { readonly route: unknown } | undefined;
  #lastKey = '';
  #failedKey?: string | undefined;
  #timer?: NodeJS.Timeout | undefined;

  constructor(driver: Driver, node: unknown, linkOf: (key: string) => Link) {
    this.#driver = driver;
    this.#node = node;
    this.#linkOf = linkOf;
    this.#forLocks = new Detour(driver, this.#flush);
    this.#forData = new Detour(driver, this.#flush);
  }

  /** The call's `resolve` or `reject` follows later, never from within this. */
  send(call: Call): void {
    const { timeout } = this.#driver;
    this.#open.add(call);
    this.#lastKey = call.key;
    this.#timer ??= setInterval(() => this.#onTick(), TICK_MS).unref();
    if (timeout !== undefined && isForData(call)) call.timer = setTimeout(() => this.#timeOut(call), timeout);
    if (this.#isSilent) this.putBehindStuck(call);
    if (this.#place(call)) return;
    this.#held.add(call);
    if (call.kind === 'write') this.#writesApart.add(call);
  }

  /** Sends a call, unless it must be held back. */
  #place(call: Call): boolean {
    if (!this.#driver.isClosed()) {
      if (this.#driver.isAtPrimary?.(this.#flush) === false || this.#followsWrite(call)) return false;
      const detour = isForData(call) ? this.#forData : this.#forLocks;
      if (this.#avoidsClient(call)) {
        if (detour.prepare(call.key)) {
          this.#sendOn(detour, call);
          return true;
        }
        if (!this.#mustFallBack(call, detour.failure)) return false;
      }
      if (detour.isBusy) return false;
    }
    this.#sendOnClient(call);
    return true;
  }

  #avoidsClient(call: Call): boolean {
    if (this.#driver.hasOwnWays?.()) return false;
    if (!isForData(call)) return this.#isSilent || !this.#driver.keepsOrder;
    return this.#driver.timeout !== undefined || (this.#isSilent && this.#writesOnClient === 0);
  }

  /** Whether a detour's failure leaves the user's connection as the better way. */
  #mustFallBack(call: Call, failure: Error | undefined): boolean {
    if (!failure || UNREACHABLE.has(Object(failure).code)) return false;
    const isPatient = isForData(call) && this.#driver.timeout === undefined;
    return isPatient || !this.#isSilent || codeOf(failure) !== undefined;
  }

  /** A release must not overtake a write that the program has not awaited. */
  #followsWrite({ kind, key }: Call): boolean {
    return kind === 'release' && this.#writesApart.size > 0 && [...this.#writesApart].some((at) => at.key === key);
  }

  readonly #flush = (): void => {
    for (const call of this.#held) {
      const { kind, key, words, owner, resolve, reject } = call;
      if (this.#hasMoved(call)) {
        this.#end(call);
        this.#linkOf(key).send(new Call(kind, key, words, owner, resolve, reject));
      } else if (this.#place(call)) {
        this.#held.delete(call);
      }
    }
  };

  #sendOn(detour: Detour, call: Call): void {
    call.via = detour;
    if (call.kind === 'write') this.#writesApart.add(call);
    const onError = (error: unknown) => {
      const code = codeOf(error);
      if (code && FOR_THE_CLIENT.has(code) && !call.aborted) this.#sendOnClient(call);
      else this.#fail(call, code ? error : connectionBroke(error));
      if (code === 'READONLY' && !detour.isBusy) detour.close();
    };
    detour
      .send(call.words)
      .then((answer) => this.#succeed(call, answer), onError)
      .then(() => detour.isBusy || this.#flush());
  }

  #sendOnClient(call: Call): void {
    call.via = 'client';
    if (this.#onClient++ === 0) this.#quietTicks = 0;
    if (call.kind === 'write') this.#writesOnClient++;
    if (this.#isSilent && call.owner) this.#stuckOwners.add(call.owner);
    this.#askClient(call.key, call.words, call).then(
      (answer) => {
        this.#onClientAnswer();
        this.#succeed(call, answer);
      },
      (error) => {
        if (codeOf(error) !== undefined) this.#onClientAnswer();
        else if (!isOffline(error) && !call.aborted) this.#fallSilent();
        this.#fail(call, error);
      },
    );
  }

  #askClient(key: string, words: Words, ticket: Ticket): Promise<unknown> {
    try {
      return this.#driver.send(key, words, ticket);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** Sends a copy behind its owner's stuck requests, if there are any. The first answer counts. */
  putBehindStuck(call: Call): void {
    const { kind, owner } = call;
    if (!owner || kind === 'ask' || !this.#stuckOwners.has(owner)) return;
    call.isSentTwice = true;
    if (kind === 'release') this.#stuckOwners.delete(owner);
    this.#askClient(call.key, call.words, { kind: 'ask', aborted: false }).then(
      (answer) => this.#succeed(call, answer),
      ignore,
    );
  }

  #fallSilent(): void {
    if (this.#isSilent) return;
    this.#isSilent = true;
    for (const { via, owner } of this.#open) if (via === 'client' && owner) this.#stuckOwners.add(owner);
  }

  #onClientAnswer(): void {
    this.#quietTicks = 0;
    if (!this.#isSilent) return;
    this.#isSilent = false;
    this.#stuckOwners.clear();
    this.#flush();
  }

  #sound(key: string): void {
    const sounding = { route: this.#driver.route(key) };
    if (this.#sounding && this.#sounding.route === sounding.route) return;
    this.#sounding = sounding;
    const end = (isAnswer: boolean) => {
      if (this.#sounding === sounding) this.#sounding = undefined;
      if (isAnswer) this.#onClientAnswer();
    };
    this.#askClient(key, ['EXISTS', key], { kind: 'ask', aborted: false }).then(
      () => end(true),
      (error) => end(codeOf(error) !== undefined),
    );
  }

  #onTick(): void {
    if (this.#onClient > 0 && ++this.#quietTicks >= SILENT_TICKS) this.#fallSilent();
    const [oldest] = this.#open;
    const doubted = oldest && oldest.ticks > 0 ? oldest.key : this.#failedKey;
    this.#failedKey = undefined;
    if (doubted !== undefined) this.#driver.refresh?.(doubted);
    if (this.#isSilent) this.#sound(this.#lastKey);

    for (const call of [...this.#open]) this.#age(call);
    this.#forLocks.tick();
    this.#forData.tick();
    if (this.#forLocks.silentTicks >= ANSWER_TICKS) this.#forLocks.close();
    if (this.#forData.silentTicks >= ANSWER_TICKS && this.#driver.timeout === undefined) this.#forData.close();
    this.#flush();
    if (this.#open.size > 0 || this.#forLocks.isInUse || this.#forData.isInUse) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #age(call: Call): void {
    const { via } = call;
    const isStuck = via === 'client' && this.#isSilent;
    call.ticks++;
    if (via === 'client' && (call.socket?.destroyed || (isStuck && this.#hasMoved(call)))) {
      this.#fail(call, connectionBroke());
    } else if (!isForData(call)) {
      if (call.ticks < ANSWER_TICKS) return;
      if (isStuck) this.#fail(call, NO_ANSWER.error);
      else if (via === 'nothing') this.#fail(call, this.#forLocks.failure ?? NO_ANSWER.error);
    } else if (
      via === 'nothing' &&
      call.ticks >= MISROUTED_TICKS &&
      this.#driver.isAtPrimary?.(this.#flush) === false
    ) {
      this.#fail(call, new Error(MISROUTED));
    }
  }

  /** Whether another server of the cluster has the call's key by now. */
  #hasMoved({ key }: Call): boolean {
    return this.#node !== undefined && this.#driver.route(key) !== this.#node;
  }

  #timeOut(call: Call): void {
    const { via } = call;
    const outcome = via === 'nothing' ? 'nothing was sent' : 'the commands may or may not have run';
    this.#fail(call, new Error(`Command timed out: ${outcome}`));
    if (via instanceof Detour) via.close();
  }

  #succeed(call: Call, answer: unknown): void {
    // The other copy may have released the lease.
    if (call.isSentTwice && call.kind === 'release' && Number(answer) === 0) this.#fail(call, NO_ANSWER.error);
    else if (this.#end(call)) call.resolve(answer);
  }

  #fail(call: Call, error: unknown): void {
    if (!this.#end(call)) return;
    const code = codeOf(error);
    if (code === undefined || code === 'CLUSTERDOWN') this.#failedKey = call.key;
    call.onAbort?.();
    call.reject(error);
  }

  /** False if it had ended before. */
  #end(call: Call): boolean {
    if (!this.#open.delete(call)) return false;
    call.aborted = true;
    if (call.timer) clearTimeout(call.timer);
    if (call.via === 'nothing') this.#held.delete(call);
    if (call.via === 'client') this.#onClient--;
    if (call.kind !== 'write') return true;
    if (call.via === 'client') this.#writesOnClient--;
    this.#writesApart.delete(call);
    return true;
  }
}
