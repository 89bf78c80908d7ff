// The sockets of the library's own connections.
import type { Socket } from 'node:net';
import { createConnection } from '../builtins.js';
import { type Address, ignore, KEEP_ALIVE_MS } from './driver.js';

/** A socket for TLS to run on. Node.js cannot reset a TLS socket, but it can reset this one. */
export function openTcp({ host, port = 6379, path, ...options }: Address): Socket {
  const settings = { ...options, noDelay: true, keepAlive: true, keepAliveInitialDelay: KEEP_ALIVE_MS };
  const socket = createConnection(path ? { path } : { ...settings, host, port });
  return socket.on('error', ignore).unref();
}

/**
 * After a normal close, the kernel goes on sending for minutes, so a request could run long after it has failed.
 * `tls` is the socket that runs on this one, if any.
 */
export function reset(socket: Socket | undefined, tls?: Socket): void {
  if (!socket || socket.destroyed) return;
  try {
    if (!socket.connecting && !isShuttingDown(tls ?? socket)) socket.resetAndDestroy();
  } catch {
    // Only TCP has a reset.
  }
  socket.destroy();
}

/** Node.js refuses a reset in this moment, and then never closes the socket. Its client would never reconnect. */
function isShuttingDown(socket: Socket): boolean {
  return socket.writableEnded && socket.writableLength === 0 && !socket.writableFinished;
}
