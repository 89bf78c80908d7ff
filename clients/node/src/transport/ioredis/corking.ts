// Lets the commands of one tick share a system call. ioredis makes one for each, which under load is half of the work.
//
// The socket is corked, so the program's own commands keep their order with the library's.
import type { Writable } from 'node:stream';
import { nextTick } from '../../builtins.js';

const corked = new Set<Writable>();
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

/** What is written to the socket from now on leaves at the end of this tick. */
export function corkForTick(socket: Writable | undefined): void {
  if (!hasTicks || !socket?.cork || corked.has(socket)) return;
  if (corked.size === 0) nextTick(uncorkAll);
  corked.add(socket);
  socket.cork();
}

function uncorkAll(): void {
  for (const socket of corked) {
    corked.delete(socket);
    socket.uncork();
  }
}
