// Runs the code in the README.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { startServer } from './servers.js';

test("the README's examples work", async (t) => {
  const server = await startServer();
  t.after(() => server.stop());
  const readme = readFileSync(new URL('../README.md', import.meta.url), 'utf8');
  const [use, without, fake, several, redlock, ...others] = [...readme.matchAll(/```ts\n(.*?)```/gs)].map(
    ([, code]) => code,
  );
  assert.equal(others.length, 0);

  // Databases of one server stand for several servers.
  const program = `
    import Redlock from 'lockfence/redlock';
    const [invoice, charge] = [42, async () => {}];
    ${use.replace('createClient()', `createClient({ url: '${server.url}' })`)}
    ${without.replace('await using', 'const')}
    await lock.release();
    const assert = await import('node:assert');
    const mock = { set: assert.fail };
    ${fake}
    const open = (database) => redis.duplicate({ database }).connect();
    const [redis1, redis2, redis3] = [await open(1), await open(2), await open(3)];
    { ${several} }
    const redlock = new Redlock([redis]);
    { ${redlock} }
    console.log(await redis.get('{invoice:42}:state'), await redis.get('invoice:42:state'));
    process.exit();`;
  const options = { cwd: import.meta.dirname, encoding: 'utf8' };
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', program], options);
  assert.equal(output, 'charged charged\n');
});
