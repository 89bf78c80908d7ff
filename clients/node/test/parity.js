// A fenced write, call and transaction beside the same plain command on the same client, for all pairs of options.
import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { Lockfence } from 'lockfence';
import { defer, host, serve, times, until, warningsOf } from './helpers.js';

const MINUTE = 60_000;
const REFUSAL = 'the wrapper refuses';
const TEXT = 'grüße ☃';

/** Rows in which each value of an option meets each value of every other one, unless `isPossible` rules that out. */
export function allPairs(options, isPossible) {
  const rows = Object.entries(options)
    .reduce((begun, [name, values]) => begun.flatMap((row) => values.map((value) => ({ ...row, [name]: value }))), [{}])
    .filter(isPossible);
  const pairsOf = (row) =>
    Object.entries(row).flatMap((one, at, all) => all.slice(0, at).map((other) => `${one}|${other}`));
  const candidates = rows.map((row) => ({ row, pairs: pairsOf(row) }));
  const missing = new Set(candidates.flatMap(({ pairs }) => pairs));
  const chosen = [];
  while (missing.size > 0) {
    const gains = candidates.map(({ pairs }) => pairs.filter((pair) => missing.has(pair)).length);
    const { row, pairs } = candidates[gains.indexOf(Math.max(...gains))];
    for (const pair of pairs) missing.delete(pair);
    chosen.push(row);
  }
  return chosen;
}

/** What a wrapper does before it passes on a command with these words. */
async function intervene(words) {
  if (words.some((word) => String(word).endsWith(':refused'))) throw new Error(REFUSAL);
  if (words.some((word) => String(word).endsWith(':slow'))) for (let round = 0; round < 5; round++) await turn();
}

function wrap(redis, method) {
  const original = redis[method].bind(redis);
  redis[method] = (...args) => intervene(args.flat()).then(() => original(...args));
}

const IOREDIS = {
  options: {
    protocol: [2, 3],
    timeout: ['none', 'command', 'socket'],
    numbers: ['numbers', 'strings'],
    replies: ['text', 'buffers'],
    pipelining: [false, true],
    prefix: ['', 'app:'],
    wrapper: ['none', 'call', 'subclass', 'spy'],
  },
  // A client answers with Buffers if its `call` is replaced.
  isPossible: ({ protocol, replies, wrapper }, major) =>
    (protocol === 2 || major >= 6) && (replies === 'text' || wrapper !== 'subclass'),

  async open(t, { Redis }, { port }, row) {
    class Throttled extends Redis {
      call(...words) {
        return intervene(words).then(() => super.call(...words));
      }
    }
    const redis = new (row.wrapper === 'subclass' ? Throttled : Redis)({
      host,
      port,
      protocol: row.protocol,
      commandTimeout: row.timeout === 'command' ? MINUTE : undefined,
      socketTimeout: row.timeout === 'socket' ? MINUTE : undefined,
      stringNumbers: row.numbers === 'strings',
      enableAutoPipelining: row.pipelining,
      keyPrefix: row.prefix,
    });
    defer(t, () => redis.disconnect());
    if (row.replies === 'buffers') redis.call = redis.callBuffer;
    if (row.wrapper === 'call') wrap(redis, 'call');
    if (row.wrapper === 'spy') t.mock.method(redis, 'sendCommand');
    const suffix = row.replies === 'buffers' ? 'Buffer' : '';
    return {
      redis,
      close: () => redis.disconnect(),
      isWrapped: row.wrapper === 'call' || row.wrapper === 'subclass',
      isOrdered: row.timeout !== 'socket',
      plain: (command, ...args) => redis[command.toLowerCase() + suffix](...args),
    };
  },
};

const NODE_REDIS = {
  options: {
    protocol: [2, 3],
    cache: [false, true],
    timeout: ['none', 'command', 'socket'],
    numbers: ['numbers', 'strings'],
    replies: ['text', 'buffers'],
    prefix: ['', 'app:'],
    pool: [0, 1, 3],
    wrapper: ['none', 'sendCommand', 'spy'],
  },
  isPossible: ({ protocol, cache, prefix }, major) => (protocol === 3 || !cache) && (!prefix || major >= 6),

  async open(t, { createClient, createClientPool, RESP_TYPES }, { port }, row) {
    const typeMapping = {
      ...(row.numbers === 'strings' && { [RESP_TYPES.NUMBER]: String }),
      ...(row.replies === 'buffers' && { [RESP_TYPES.BLOB_STRING]: Buffer }),
    };
    const options = {
      RESP: row.protocol,
      socket: { host, port, ...(row.timeout === 'socket' && { socketTimeout: MINUTE }) },
      commandOptions: { typeMapping, ...(row.timeout === 'command' && { timeout: MINUTE, rejectInFlight: true }) },
      ...(row.prefix && { keyPrefix: row.prefix }),
    };
    const cache = row.cache ? { clientSideCache: {} } : {};
    const redis = row.pool
      ? createClientPool(options, { minimum: 1, maximum: row.pool, ...cache })
      : createClient({ ...options, ...cache });
    const close = () => void (redis.isOpen && redis.destroy());
    defer(t, close);
    await redis.on('error', () => {}).connect();
    const send = redis.sendCommand.bind(redis);
    if (row.wrapper === 'sendCommand') wrap(redis, 'sendCommand');
    if (row.wrapper === 'spy') t.mock.method(redis, 'sendCommand');
    return {
      redis,
      close,
      isWrapped: row.wrapper === 'sendCommand',
      isOrdered: row.timeout !== 'socket' && !row.pool,
      plain: (command, key, ...args) => send([command, row.prefix + key, ...args]),
    };
  },
};

/** Each is given a key that holds "old". */
const COMMANDS = [
  ['SET', TEXT],
  ['SET', Buffer.from(TEXT), 'GET'],
  ['SET', 'new', 'NX'],
  ['SET', 'new', 'EX', 'never'],
  ['APPEND', TEXT],
  ['GET'],
  ['LPUSH', 'item'],
];

/** The ways to send a command through the fence. Only `write` takes a client with a prefix. */
function waysOf(writer, command, prefix) {
  const first = ([reply]) => reply;
  const writes = {
    write: (...args) => writer.write(...args),
    'transaction of write': (...args) => writer.transaction((tx) => tx.write(...args)).then(first),
  };
  const calls = {
    call: (...args) => writer.call(command, ...args),
    'transaction of call': (...args) => writer.transaction((tx) => tx.call(command, ...args)).then(first),
  };
  return Object.entries({ ...(command === 'SET' && writes), ...(!prefix && calls) });
}

async function assertSameOutcomes(server, { plain }, writer, prefix) {
  const outcomeOf = async (send, args) => {
    await server.run(`SET ${prefix}key old`);
    const outcome = await send('key', ...args).then(
      (reply) => ({ reply }),
      (error) => ({ Class: error.constructor.name, code: error.message.split(' ')[0] }),
    );
    return { ...outcome, stored: await server.run(`GET ${prefix}key`) };
  };
  for (const [command, ...args] of COMMANDS) {
    const expected = await outcomeOf((...words) => plain(command, ...words), args);
    for (const [way, send] of waysOf(writer, command, prefix))
      assert.deepEqual({ way, command, ...(await outcomeOf(send, args)) }, { way, command, ...expected });
  }
}

/** Concurrent callers get their own outcomes, also if a wrapper delays or refuses one of them. */
async function assertOwnOutcomes(server, { isWrapped }, writer, prefix) {
  const keys = ['key:slow', 'key:refused', 'key:quick'];
  for (const [way, send] of waysOf(writer, 'SET', prefix)) {
    for (const key of keys) await server.run(`SET ${prefix}${key} old-${key}`);
    const replies = await Promise.all(keys.map((key) => send(key, key, 'GET').then(String, ({ message }) => message)));
    const stored = await Promise.all(keys.map((key) => server.run(`GET ${prefix}${key}`)));
    const isRefused = (key) => isWrapped && key === 'key:refused';
    assert.deepEqual(
      { way, replies, stored },
      {
        way,
        replies: keys.map((key) => (isRefused(key) ? REFUSAL : `old-${key}`)),
        stored: keys.map((key) => (isRefused(key) ? `old-${key}` : key)),
      },
    );
  }
}

async function assertOrder({ plain }, writer, prefix) {
  for (const [way, send] of waysOf(writer, 'SET', prefix)) {
    const replies = await Promise.all([plain('SET', 'key', 'a'), send('key', 'b', 'GET'), plain('GET', 'key')]);
    assert.deepEqual([way, ...replies.map(String)], [way, 'OK', 'a', 'b']);
  }
}

/** Runs all pairs on a driver. `name` is "ioredis" or "node-redis", and `library` is that package. */
export async function assertParity(t, name, library, major) {
  const { options, isPossible, open } = name === 'ioredis' ? IOREDIS : NODE_REDIS;
  const [server, warnings] = [await serve(t), warningsOf(t)];
  const connections = async () => (await server.run('CLIENT LIST')).trim().split('\n').length;
  for (const row of allPairs(options, (each) => isPossible(each, major))) {
    await t.test(JSON.stringify(row), async (t) => {
      const client = await open(t, library, server, row);
      await new Lockfence(client.redis).using('lock', async (lock) => {
        for (const writer of [lock, await lock.fence(client.redis)]) {
          await assertSameOutcomes(server, client, writer, row.prefix);
          await assertOwnOutcomes(server, client, writer, row.prefix);
          if (client.isOrdered && !client.isWrapped) await assertOrder(client, writer, row.prefix);
          await times(20, () => writer.write('key', 1));
        }
      });
      assert.equal((await server.run(`LOCK.INFO ${row.prefix}lock`)).state, 'free');
      client.close();
      await until(async () => (await connections()) === 1);
      assert.deepEqual(warnings.splice(0), []);
    });
  }
}
