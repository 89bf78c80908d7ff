// The library's commands beside automatic pipelines. They join one where they can, and otherwise go right behind it.
import { warnOfDriver } from '../../warnings.js';
import { ignore } from '../driver.js';

type Callback = (error: Error | null, reply?: unknown) => void;

interface AutoPipeline {
  /** Under a symbol, it has a callback for each command. */
  readonly [name: symbol]: readonly Callback[];
  exec(onEnd: (error: Error | null, results: Parameters<Callback>[]) => void): unknown;
}

export interface Pipelining {
  readonly isCluster?: boolean;
  readonly options: { readonly enableAutoPipelining?: boolean; autoPipeliningIgnoredCommands?: readonly string[] };
  /** Private. The automatic pipelines that are not sent yet. */
  readonly _autoPipelines?: Map<string, AutoPipeline>;
}

/** The methods of ioredis's own class. */
interface Plain {
  duplicate?(options: object): { call(command: string): Promise<unknown> };
}

const losesNames = new WeakMap<Plain, boolean>();

/**
 * Whether the client has automatic pipelines that cannot take the library's commands. A cluster would send such a
 * pipeline to any server, because ioredis does not know a module's keys.
 */
export function mustAvoidPipelines(redis: Pipelining, plain: Plain | undefined): boolean {
  if (!redis.options.enableAutoPipelining || !plain) return false;
  if (redis.isCluster) return true;
  if (!losesNames.has(plain)) losesNames.set(plain, losesName(redis, plain));
  return losesNames.get(plain) === true;
}

/** In early releases of ioredis 5, `call` gives a pipeline no command name. A copy that never connects shows that. */
function losesName(redis: Pipelining, plain: Plain): boolean {
  const copy = plain.duplicate?.call(redis, { lazyConnect: true, autoPipeliningIgnoredCommands: [] });
  if (!copy) return false;
  let words: unknown[] | undefined;
  const call = (...given: unknown[]) => {
    words = given;
  };
  Object.assign(copy, { pipeline: () => ({ call, exec: ignore }), sendCommand: async () => {} });
  copy.call('PING').catch(ignore);
  return words?.length === 0;
}

/** Keeps the commands for whose name `isExpected` is true out of automatic pipelines. */
export function exclude({ options }: Pipelining, isExpected: (name: string) => boolean): void {
  const ignored = options.autoPipeliningIgnoredCommands ?? [];
  const includes = (name: string) => ignored.includes(name) || isExpected(name);
  options.autoPipeliningIgnoredCommands = Object.assign([...ignored], { includes });
}

/** Sends the commands that the client has gathered so far, so that the library's command does not overtake them. */
export function sendAutoPipelines({ _autoPipelines: pipelines }: Pipelining): void {
  if (!pipelines) warnOfOrder();
  for (const [servers, pipeline] of pipelines ?? []) {
    const name = Object.getOwnPropertySymbols(pipeline).find(({ description }) => description === 'callbacks');
    const callbacks = name && pipeline[name];
    if (!name) warnOfOrder();
    if (!callbacks) continue;
    pipelines?.delete(servers);
    pipeline.exec((error, results) => {
      for (const [index, callback] of callbacks.entries()) callback(...(results?.[index] ?? [error]));
    });
  }
}

function warnOfOrder(): void {
  warnOfDriver('ioredis', '_autoPipelines', 'a fenced write may overtake your earlier commands');
}
