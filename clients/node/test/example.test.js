import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';

test('the example: redlock lets Alice overwrite what Bob wrote, lockfence refuses it', () => {
  const output = execFileSync(process.execPath, ['../examples/invoice.js'], {
    cwd: import.meta.dirname,
    encoding: 'utf8',
  });
  assert.match(output, /^redlock +The receipt: paid by Alice$/m);
  assert.match(output, /^lockfence\/redlock +Alice gets an error\. Fenced:/m);
  assert.match(output, /^lockfence\/redlock +The receipt: paid by Bob$/m);
});
