// If `reconnectOnError` returns 2, ioredis sends a refused command again, and does not tell the command of the refusal.
import { codeOf } from '../wire.js';

/** With these errors a server refuses a command before it runs. */
const NOT_RUN = new Set(['READONLY', 'LOADING', 'MASTERDOWN']);

type Decide = (error: Error & { readonly command?: { readonly args: object } }) => unknown;

export interface Reconnecting {
  reconnectOnError?: Decide | null;
}

/** By a command's arguments, which its error carries. */
const listeners = new WeakMap<object, () => void>();
const wrappers = new WeakSet<Decide>();

/** Calls `listener` when the command with these `args` was refused, before the client may send it again. */
export function onRefusal(options: Reconnecting, args: object, listener: () => void): void {
  const decide = options.reconnectOnError;
  if (!decide) return;
  listeners.set(args, listener);
  if (wrappers.has(decide)) return;
  options.reconnectOnError = (error) => {
    if (error.command && NOT_RUN.has(codeOf(error) ?? '')) listeners.get(error.command.args)?.();
    return decide.call(options, error);
  };
  wrappers.add(options.reconnectOnError);
}
