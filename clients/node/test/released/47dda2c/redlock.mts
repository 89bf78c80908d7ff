// Uses what `lockfence/redlock` gained in this release. Argument: the port of a server.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { Redis } from 'ioredis';
import { ExecutionError, Fenced, Lock, Redlock } from 'lockfence/redlock';

assert.equal(createRequire(import.meta.url)('lockfence/redlock').default, Redlock);

const redis = new Redis(Number(process.argv[2]), '127.0.0.1', { commandTimeout: 60_000 });
const [web, task] = [new Redlock([redis], { retryCount: undefined }), new Redlock([redis], { retryCount: 0 })];
const first = await web.acquire(['job', '{tagged}:job'], 60_000);
assert.deepEqual([...first.held.values()].map(({ name }) => name), ['lockfence:{job}', 'lockfence:{tagged}:job']);

const copy = () => new Lock(task, first.resources, first.value, [], first.expiration);
assert((await copy().extend(600_000)).expiration > Date.now() + 500_000);
assert.equal(await copy().write('job', '{job}:state', 1), 'OK');
await copy().release();
await task.using(['job'], 60_000, async () => {
  await assert.rejects(copy().extend(1000), ExecutionError);
  await assert.rejects(copy().write('job', '{job}:state', 2), Fenced);
});
assert.deepEqual((await task.acquire([], 60_000)).resources, []);

await web.quit();
console.log('done');
