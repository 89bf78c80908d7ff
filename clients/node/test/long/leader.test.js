import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { test } from 'node:test';
import { serve, until, waitersAt } from '../helpers.js';

test('the example: a leader steps down on loss, and hands over when it ends', async (t) => {
  const server = await serve(t);
  const said = { alice: '', bob: '' };
  const start = (name) => {
    const child = spawn(process.execPath, [join(import.meta.dirname, '../../examples/leader.js'), name, server.url]);
    child.stdout.on('data', (text) => {
      said[name] += text;
    });
    t.after(() => child.kill('SIGKILL'));
    return child;
  };
  start('alice');
  await until(() => said.alice === 'leading\n');
  const bob = start('bob');
  await until(() => waitersAt(server, 'lock:{report}'));
  await server.run('LOCK.BREAK lock:{report}');
  await until(() => said.alice.includes('following') && said.bob === 'following alice\nleading\n');
  bob.kill();
  assert.deepEqual(await once(bob, 'exit'), [0, null]);
  await until(() => said.alice === 'leading\nstepped down\nfollowing bob\nleading\n');
});
