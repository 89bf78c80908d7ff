// Programs that were written against a release must compile and run. Never change them: add a folder for a new release.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { startServer } from '../servers.js';

function run(program, ...args) {
  const options = { cwd: new URL('..', import.meta.url), encoding: 'utf8', timeout: 120_000 };
  const { status, stdout, stderr } = spawnSync(program, args, options);
  assert.equal(status, 0, stdout + stderr);
  return stdout;
}

test('programs for earlier releases compile, run and end by themselves', async (t) => {
  const servers = await Promise.all([startServer(), startServer(), startServer()]);
  t.after(() => Promise.all(servers.map((server) => server.stop())));
  run('../node_modules/.bin/tsc', '-p', 'released');
  const ports = servers.map(({ port }) => port);
  const early = ['2c75dc3/locks', '2c75dc3/redlock', '47dda2c/locks', '47dda2c/redlock'];
  const later = ['aafa747/locks', '931e33a/locks', 'a58176a/locks', '339a251/locks', 'bcf38ac/locks'];
  for (const program of [...early, ...later]) {
    for (const server of servers) await server.run('FLUSHALL');
    assert.equal(run(process.execPath, `../build/released/${program}.mjs`, ...ports), 'done\n');
  }
});
