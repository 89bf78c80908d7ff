// The package as users get it: from the file that `npm pack` makes.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { isModuleNamespaceObject } from 'node:util/types';

const run = (cwd, program, ...args) => execFileSync(program, args, { cwd, encoding: 'utf8' });

test('installs from the packed file, without dependencies', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'lockfence-package-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const [{ filename }] = JSON.parse(
    run(import.meta.dirname + '/..', 'npm', 'pack', '--json', '--ignore-scripts', '--pack-destination', folder),
  );
  writeFileSync(join(folder, 'package.json'), '{"type": "module"}');
  run(folder, 'npm', 'install', '--offline', '--no-audit', '--no-fund', `./${filename}`);
  const program = `
    import { Lockfence } from 'lockfence';
    import Redlock from 'lockfence/redlock';
    console.log(Lockfence.name, Redlock.name);`;
  writeFileSync(join(folder, 'main.js'), program);
  assert.equal(run(folder, process.execPath, 'main.js'), 'Lockfence Redlock\n');
  assert.equal(run(folder, 'ls', 'node_modules'), 'lockfence\n');

  // A project may have an old version of the driver that it does not use for locks.
  for (const name of ['redis', 'ioredis']) {
    mkdirSync(join(folder, name));
    writeFileSync(join(folder, name, 'package.json'), JSON.stringify({ name, version: '4.0.0' }));
  }
  run(folder, 'npm', 'install', '--offline', '--no-audit', '--no-fund', '--strict-peer-deps', './redis', './ioredis');
});

test('the types fit those of node-redis and ioredis', () => {
  run(import.meta.dirname, '../node_modules/.bin/tsc', '-p', '.');
});

test('require gives the same classes as import', async () => {
  for (const path of ['lockfence', 'lockfence/redlock', 'lockfence/sql', 'lockfence/testing']) {
    const [required, imported] = [createRequire(import.meta.url)(path), await import(path)];
    assert(!isModuleNamespaceObject(required), 'Jest and older versions of Node.js cannot require an ES module');
    for (const name of Object.keys(required)) assert.equal(imported[name], required[name], name);
  }
});

test('instanceof matches the errors of a second copy of the library', () => {
  const require = createRequire(import.meta.url);
  const load = () => {
    for (const path in require.cache) if (path.startsWith(join(import.meta.dirname, '../dist'))) delete require.cache[path];
    return { ...require('lockfence'), ...require('lockfence/redlock') };
  };
  const [first, second] = [load(), load()];
  const names = ['LockHeld', 'NoQuorum', 'LockLost', 'Fenced', 'ExecutionError', 'ResourceLockedError'];
  for (const name of names) {
    const error = new first[name]([]);
    assert.notEqual(first[name], second[name]);
    assert.deepEqual(names.filter((other) => error instanceof second[other]), [name]);
    class Own extends second[name] {}
    assert.deepEqual([error instanceof Own, new Own([]) instanceof Own, null instanceof second[name]], [false, true, false]);
  }
});

test('the package.json for installing from git describes the same package', () => {
  const [top, own] = ['../../../package.json', '../package.json'].map((file) => {
    const text = readFileSync(join(import.meta.dirname, file), 'utf8').replaceAll('clients/node/', '');
    return { ...JSON.parse(text), scripts: null, devDependencies: null, private: null };
  });
  assert.deepEqual(top, own);
});
