import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { scratch, serve } from '../helpers.js';

test('locks work inside Jest, and leave no handle open', async (t) => {
  const project = scratch(t);
  const env = { ...process.env, SERVER_URL: (await serve(t)).url };
  const run = (command) => {
    const { status, stdout, stderr } = spawnSync(command, {
      cwd: project,
      env,
      shell: true,
      encoding: 'utf8',
      timeout: 300_000,
    });
    assert.equal(status, 0, stdout + stderr);
    return stdout + stderr;
  };
  writeFileSync(join(project, 'package.json'), '{}');
  run('npm install --prefer-offline --no-audit --no-fund jest@29.7.0 ioredis@5.11.1');
  for (const file of ['package.json', 'dist']) {
    cpSync(join(import.meta.dirname, '../..', file), join(project, 'node_modules/lockfence', file), {
      recursive: true,
    });
  }
  cpSync(join(import.meta.dirname, 'jest.cjs'), join(project, 'locks.test.js'));
  const output = run('node_modules/.bin/jest --detectOpenHandles --no-color');
  assert.match(output, /2 passed, 2 total/);
  assert.doesNotMatch(output, /open handle/);
});
