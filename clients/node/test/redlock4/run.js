// Runs redlock 4's own tests on lockfence, through the adapter beside this file:
//
//   npm run redlock4
//
// The tests are in redlock's npm package, which is downloaded for this.
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import Module, { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Redis } from 'ioredis';
import { createClient, RESP_TYPES } from 'redis';
import { startServer } from '../servers.js';

/** The tests that fail, and why. */
const DIFFERENCES = {
  'supports custom script functions in options': 'lockfence has commands, not Lua scripts that one could change',
};

const folder = mkdtempSync(join(tmpdir(), 'redlock4-'));
process.on('exit', () => rmSync(folder, { recursive: true, force: true }));
const packages = ['redlock@4.2.0', 'mocha@10', 'chai@4'];
execFileSync('npm', ['install', '--silent', '--no-audit', '--no-fund', '--prefix', folder, ...packages]);
const server = await startServer();

// The tests expect a server at the usual port, callbacks, and that DEL frees a lock.
const keysOf = (resource) => [resource, `lockfence:{${resource}}`];

class OldIoredis extends Redis {
  constructor(options) {
    super({ port: server.port, ...options });
  }
  del(resource, callback) {
    return super.del(...keysOf(resource), callback);
  }
}

function createOldClient(options) {
  const typeMapping = options?.string_numbers ? { [RESP_TYPES.NUMBER]: String } : {};
  const redis = createClient({ url: server.url, commandOptions: { typeMapping } });
  void redis.connect();
  const send = (words, callback) => redis.sendCommand(words).then((reply) => callback(null, reply), callback);
  return Object.assign(redis, {
    del: (resource, callback) => send(['DEL', ...keysOf(resource)], callback),
    sadd: (key, member, callback) => send(['SADD', key, member], callback),
    script: (word, callback) => send(['SCRIPT', word], callback),
  });
}

const download = createRequire(join(folder, 'index.js'));
const replacements = {
  './redlock': () => createRequire(import.meta.url)('./adapter.cjs'),
  bluebird: () => download('bluebird'),
  ioredis: () => OldIoredis,
  redis: () => ({ createClient: createOldClient }),
};
const load = Module._load;
Module._load = (name, parent, ...rest) =>
  /redlock.test\.js$|adapter\.cjs$/.test(parent?.filename) && replacements[name]
    ? replacements[name]()
    : load(name, parent, ...rest);

const Mocha = download('mocha');
const mocha = new Mocha({ timeout: 5000, reporter: 'dot' });
mocha.addFile(download.resolve('redlock/test.js'));
const failed = [];
await new Promise((done) => mocha.run(done).on('fail', ({ title }) => failed.push(title)));
await server.stop();

for (const title of new Set(failed)) console.log(`"${title}" fails: ${DIFFERENCES[title] ?? 'this is not expected'}`);
process.exit(failed.every((title) => title in DIFFERENCES) ? 0 : 1);
