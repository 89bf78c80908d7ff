// The boundary to the user's client. node-redis and ioredis have little in common, and neither is imported: each has an
// adapter to these interfaces.

export type Value = string | number | Buffer;

/** A command and its arguments. Keys have their prefix already. */
export type Words = readonly [string, ...Value[]];

/** Only TCP notices that the server's machine has died while a request waits. */
export const KEEP_ALIVE_MS = 5000;

export interface Driver {
  /** `host:port/database`, as the other libraries write it. */
  readonly name: string;
  readonly database: number;
  /** The client's `keyPrefix`. */
  readonly prefix: string;
  readonly isCluster: boolean;
  /** Whether the client was closed, and will not connect by itself. */
  isClosed(): boolean;
  /** Sends a command through the user's client, to the primary that has `key`. */
  send(key: string, words: Words): Promise<unknown>;
  /** The same, but the command is not sent again if the connection breaks. */
  sendOnce(key: string, words: Words): Promise<unknown>;
  /** A value that changes when `send` may reach another server for `key`, as after a failover. */
  route(key: string): unknown;
  /** Opens another connection to the primary that has `key`. */
  connect(key: string): Connection;
  /** Calls `listener` when the client is closed. Returns a function that ends this. */
  onClose(listener: () => void): () => void;
}

/** It has the client's settings, but no timeouts. It does not reconnect, and does not keep the process alive. */
export interface Connection {
  send(words: Words): Promise<unknown>;
  /** Fails the open requests. */
  close(): void;
}

export interface Emitter {
  on(event: string, listener: () => void): unknown;
  off(event: string, listener: () => void): unknown;
}

export function listen(emitter: Emitter, event: string, listener: () => void): () => void {
  emitter.on(event, listener);
  return () => emitter.off(event, listener);
}

export interface Address {
  readonly host?: string;
  readonly port?: number;
  readonly path?: string | null;
}

const DEFAULT_PORT = 6379;

export function nameOf({ host = 'localhost', port = DEFAULT_PORT, path }: Address, database: number): string {
  return `${path || `${host.toLowerCase()}:${port}`}/${database}`;
}

export function ignore(): void {}
