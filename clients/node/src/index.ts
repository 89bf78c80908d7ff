// Locks with fencing tokens, for Redis and Valkey servers with the lockfence module.
//
// The library has three floors, and imports run downwards only:
//
//   api/        what users call. local-queue.ts gets a lock, renewal.ts keeps it, guard.ts writes under its token, and
//               runner.ts drives the protocol over the transport.
//   transport/  the user's clients behind one interface (driver.ts), the way to a server through partitions (router.ts),
//               replies that wait for replicas (deferral.ts), connections for waiting, and failovers.
//   protocol/   the rule of docs/internals/quorum.md, as state machines without clock or socket. attempt.ts gets a lock.
//
// Beside them, fake/ is a server in memory for testing.ts.
//
// They take Node.js's own modules from builtins.ts.

export type { FenceOptions } from './api/advance.js';
export { Fenced, LockHeld, LockLost, NoQuorum, PartlyApplied } from './api/errors.js';
export { Fence, type Transaction, type Writer } from './api/fence.js';
export { LockGroup } from './api/group.js';
export type { LockInfo } from './api/info.js';
export { Lock } from './api/lock.js';
export { type Defaults, Lockfence } from './api/lockfence.js';
export type { LockEvent, Observer } from './api/observer.js';
export type { DetachOptions, Options, ResumeOptions } from './api/options.js';
export type { Value } from './transport/driver.js';
export type { Redis } from './transport/server.js';
