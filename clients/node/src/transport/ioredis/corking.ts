// Lets the commands of one tick share a system call. ioredis makes one for each, which under load is half of the work.
//
// The socket is corked, so the program's own commands keep their order with the library's.
import type { Writable } from 'node:stream';
import { nextTick } from '../../builtins.js';

/** So many commands leave without waiting for more, so that the server works on them while the program prepares others. */
const BATCH = 16;

/** How many commands each socket holds back. */
const corked = new Map<Writable, number>();
/** False if no further tick will come. Sinon marks its fake timers with the property `clock`. */
let hasTicks = !('clock' in nextTick);
let watchesExit = false;

/**
 * A program may release its locks without awaiting that, just before its exit or in a listener of its own. Call this
 * in advance, because a listener that is added during the exit does not run.
 */
export function uncorkAtExit(): void {
  if (watchesExit) return;
  watchesExit = true;
  process.on('exit', () => {
    hasTicks = false;
    uncorkAll();
  });
}

/** Call this before a command is written. It leaves with its batch, at the latest at the end of this tick. */
export function corkForTick(socket: Writable | undefined): void {
  if (!hasTicks || !socket?.cork) return;
  if (corked.size === 0) nextTick(uncorkAll);
  const held = corked.get(socket) ?? 0;
  if (held === BATCH) socket.uncork();
  if (held % BATCH === 0) socket.cork();
  corked.set(socket, (held % BATCH) + 1);
}

function uncorkAll(): void {
  for (const socket of corked.keys()) {
    corked.delete(socket);
    socket.uncork();
  }
}
