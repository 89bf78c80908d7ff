// A program that follows the user docs of 2.0.0 must compile and run. Never change it.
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

test('the program for 2.0.0 compiles, runs and ends by itself', async (t) => {
  const servers = await Promise.all([startServer(), startServer(), startServer()]);
  t.after(() => Promise.all(servers.map((server) => server.stop())));
  run('../node_modules/.bin/tsc', '-p', 'released');
  const ports = servers.map(({ port }) => port);
  assert.equal(run(process.execPath, '../build/released/dbb2652d/program.mjs', ...ports), 'done\n');
});
