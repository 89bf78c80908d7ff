// Uses all that `lockfence/redlock` exports. Argument: the port of a server.
import assert from 'node:assert/strict';
import { Redis } from 'ioredis';
import * as lockfence from 'lockfence';
import type { ExecutionResult, ExecutionStats, RedlockAbortSignal, Settings } from 'lockfence/redlock';
import Redlock, { ExecutionError, Fenced, Lock, ResourceLockedError } from 'lockfence/redlock';

const redis = new Redis(Number(process.argv[2]), '127.0.0.1');
const settings: Settings = {
  retryCount: -1,
  retryDelay: 50,
  retryJitter: 10,
  automaticExtensionThreshold: 500,
  driftFactor: 0.01,
  redlockKeys: true,
};
const events: Error[] = [];
const redlock: Redlock = new Redlock(new Set([redis]), settings).on('error', (error) => events.push(error));
assert.deepEqual(redlock.settings, settings);
assert(redlock.clients.has(redis));
assert.equal(Fenced, lockfence.Fenced);

const first: Lock = await redlock.acquire(['b', 'a'], 60_000);
assert(first instanceof Lock && first.redlock === redlock && first.expiration > Date.now());
assert.deepEqual(first.resources, ['b', 'a']);
assert.match(first.value, /^[0-9a-f]{32}$/);
assert.equal(await redis.get('a'), first.value);
assert(first.held.get('a') instanceof lockfence.Lock);
assert.equal(first.held.get('a')?.name, 'lockfence:{a}');
assert.equal(await first.write('a', '{a}:data', 1, 'EX', 600), 'OK');

const refusal: unknown = await redlock.acquire(['a'], 60_000, { retryCount: 0 }).catch((error) => error);
assert(refusal instanceof ExecutionError && refusal.cause instanceof ResourceLockedError);
const stats: ExecutionStats | undefined = await refusal.attempts[0];
assert.deepEqual([stats?.membershipSize, stats?.quorumSize, stats?.votesFor.size], [1, 1, 0]);
assert.deepEqual(events, [stats?.votesAgainst.get(redis)]);

const { resources, value, attempts, expiration, held } = await redlock.extend(await first.extend(70_000), 80_000);
assert.equal(first.expiration, 0);
const result: ExecutionResult = await new Lock(redlock, resources, value, attempts, expiration, held).release();
assert.equal(result.attempts.length, 1);
await assert.rejects(redlock.release(first), ExecutionError);

assert.equal(await redlock.using(['a'], 60_000, async (signal: RedlockAbortSignal) => signal.error), undefined);
assert.equal(await redlock.using(['a'], 60_000, { retryCount: 3 }, (_, lock) => lock.write('a', '{a}:data', 2)), 'OK');
await assert.rejects(first.write('a', '{a}:data', 3), Fenced);

await redlock.quit();
console.log('done');
