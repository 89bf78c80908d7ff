import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { projectWith, serve } from '../helpers.js';

test('locks work inside Jest, and leave no handle open', async (t) => {
  const project = projectWith(t, ['jest@29.7.0', 'ioredis@5.11.1', 'ioredis-mock@8.13.1']);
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
  cpSync(join(import.meta.dirname, 'jest.cjs'), join(project, 'locks.test.js'));
  const output = run('node_modules/.bin/jest --detectOpenHandles --no-color');
  assert.match(output, /4 passed, 4 total/);
  assert.doesNotMatch(output, /open handle/);
});
