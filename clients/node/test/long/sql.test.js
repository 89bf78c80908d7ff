// Fences in a real PostgreSQL.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chownSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Fenced, Lockfence } from 'lockfence';
import { createTable } from 'lockfence/sql';
import pg from 'pg';
import { host, ioredis, projectWith, serve, times, until } from '../helpers.js';
import { freePort } from '../servers.js';

const DEBIAN = '/usr/lib/postgresql';
// Ends the server when its standard input is closed, also if this process is killed.
const KEEPER = '"$@" & read -r _; kill -QUIT $!; wait';

async function startPostgres(t) {
  const bin = existsSync(DEBIAN) ? join(DEBIAN, readdirSync(DEBIAN).at(-1), 'bin') : '';
  const folder = mkdtempSync(join(tmpdir(), 'lockfence-postgres-'));
  const as = { cwd: folder };
  if (process.getuid() === 0) {
    // PostgreSQL refuses to run as root.
    [as.uid, as.gid] = ['-u', '-g'].map((flag) => Number(execFileSync('id', [flag, 'postgres'])));
    chownSync(folder, as.uid, as.gid);
  }
  execFileSync(
    join(bin, 'initdb'),
    ['-D', folder, '-U', 'postgres', '-A', 'trust', '-E', 'UTF8', '--no-locale', '--no-sync'],
    as,
  );
  const port = await freePort();
  const words = [join(bin, 'postgres'), '-D', folder, '-h', host, '-p', port, '-k', folder, '-F'];
  const keeper = spawn('sh', ['-c', KEEPER, 'sh', ...words], { ...as, stdio: ['pipe', 'ignore', 'ignore'] });
  t.after(async () => {
    keeper.stdin.end();
    await once(keeper, 'exit');
    rmSync(folder, { recursive: true });
  });
  const pool = new pg.Pool({ host, port, user: 'postgres' }).on('error', () => {});
  pool.on('connect', (client) => client.on('error', () => {}));
  await until(() => pool.query('SELECT 1').catch(() => false));
  return pool;
}

test('fenceSql', async (t) => {
  const pool = await startPostgres(t);
  const redis = await ioredis.single(t, await serve(t));
  const locks = new Lockfence(redis);
  const transact = async (lock, work = () => {}) => {
    const client = await pool.connect();
    try {
      await client.query('BEGIN');
      await lock.fenceSql(client);
      await work(client);
      await client.query('COMMIT');
    } finally {
      client.release(true);
    }
  };

  await t.test('names the missing table, which many can create at once', async () => {
    await assert.rejects(locks.using('a', transact), /createTable/);
    await times(8, () => pool.query('SELECT pg_sleep(0.05)'));
    await times(8, () => createTable(pool));
    await locks.using('a', transact);
  });

  await t.test('refuses what would protect nothing', async () => {
    const client = await pool.connect();
    for (const outside of [pool, client]) {
      await assert.rejects(
        locks.using('a', (lock) => lock.fenceSql(outside)),
        /after BEGIN/,
      );
    }
    client.release();
    await pool.query('BEGIN');
    await assert.rejects(
      locks.using('a', (lock) => lock.fenceSql(pool)),
      /not a pool/,
    );
    await pool.query('ROLLBACK');
    const other = { query: async () => [[], 0] };
    await assert.rejects(
      locks.using('a', (lock) => lock.fenceSql(other)),
      /client of pg/,
    );
    for (const mode of [{ shared: true }, { limit: 2 }])
      await assert.rejects(locks.using('a', mode, transact), /not exclusive/);
  });

  /** The lock, behind an adapter that makes its `rows` from the result of pg. */
  const adapted = (lock, rowsOf) => ({
    fenceSql: (client) =>
      lock.fenceSql({ query: async (...query) => ({ rows: rowsOf(await client.query(...query)) }) }),
  });
  const staleAndCurrent = async (name) => {
    const stale = await locks.acquire(name);
    await redis.call('LOCK.BREAK', name);
    const current = await locks.acquire(name);
    await transact(current);
    return [stale, current];
  };

  await t.test('refuses an adapter that would accept a stale holder, and names the page', async () => {
    const refusal = { name: 'TypeError', message: /docs\/sql\.md/ };
    const [stale, current] = await staleAndCurrent('wrong');
    for (const rowsOf of [
      ({ rows, rowCount }) => [rows, rowCount],
      ({ rows }) => [rows],
      () => [undefined, null],
      (result) => [result],
      (result) => result,
    ]) {
      for (const lock of [stale, current]) await assert.rejects(transact(adapted(lock, rowsOf)), refusal);
    }
    for (const rowsOf of [
      ({ rowCount }) => [rowCount],
      ({ rowCount }) => [{ count: rowCount }],
      ({ rows }) => [rows[0]],
      ({ rows }) => [{ token: rows[0]?.token ?? null }],
    ]) {
      await assert.rejects(transact(adapted(stale, rowsOf)), refusal);
    }
    for (const other of [{}, { query: async () => {} }]) await assert.rejects(current.fenceSql(other), refusal);
    await current.release();
  });

  await t.test('accepts the rows of a mock', async () => {
    await locks.using('mocked', async (lock) => {
      for (const rows of [[{}], [{ id: 7 }], [1], [{ balance: 0 }], [{ tags: [] }], [{ id: 1 }, { id: 2 }], [['1']]]) {
        await lock.fenceSql({ query: async () => ({ rows: structuredClone(rows) }) });
      }
    });
  });

  await t.test('accepts rows of any shape from an adapter that rejects a stale holder', async () => {
    const [stale, current] = await staleAndCurrent('right');
    for (const rowsOf of [
      ({ rows }) => rows.map(({ token }) => ({ token: BigInt(token) })),
      ({ rows }) => rows.map(({ token }) => ({ token: { digits: token } })),
      ({ rows }) => rows.map(({ token }) => ({ TOKEN: Number(token) })),
      ({ rows }) => rows.map(({ token }) => [token]),
      ({ rows }) => rows.map(({ token }) => token),
      ({ rowCount }) => Array.from({ length: rowCount }),
    ]) {
      await transact(adapted(current, rowsOf));
      await assert.rejects(transact(adapted(stale, rowsOf)), Fenced);
    }
    await current.release();
  });

  await t.test('a role with a schema of its own uses the table that it sees', async () => {
    await pool.query('CREATE ROLE job; CREATE SCHEMA AUTHORIZATION job; GRANT ALL ON lockfence_fences TO job');
    const client = await pool.connect();
    await client.query('SET ROLE job');
    await createTable(client);
    client.release(true);
    assert.equal((await pool.query("SELECT 1 FROM pg_tables WHERE tablename = 'lockfence_fences'")).rowCount, 1);
  });

  await t.test('rejects a group once a later holder of one lock has been there', async () => {
    const name = "o'clock; -- zäh";
    const early = await locks.acquireAll(['b', name]);
    await transact(early);
    await transact(early);
    await redis.call('LOCK.BREAK', name);
    await locks.using(name, transact);
    await assert.rejects(transact(early), Fenced);
    assert.equal((await pool.query('SELECT 1 FROM lockfence_fences WHERE name = $1', [name])).rowCount, 1);
  });

  await t.test("a later holder reads only after the earlier one's commit", async () => {
    await pool.query('CREATE TABLE account AS SELECT 100 AS balance');
    const balanceAt = async (client) => (await client.query('SELECT balance FROM account')).rows[0].balance;
    const deposit = async (client) => client.query('UPDATE account SET balance = $1', [(await balanceAt(client)) + 1]);
    let later;
    await transact(await locks.acquire('account'), async (client) => {
      await redis.call('LOCK.BREAK', 'account');
      later = locks.using('account', (lock) => transact(lock, deposit));
      await until(async () => (await pool.query('SELECT 1 FROM pg_locks WHERE NOT granted')).rowCount);
      await deposit(client);
    });
    await later;
    assert.equal(await balanceAt(pool), 102);
  });

  await t.test("the README's examples run as one program", async (t) => {
    const readme = readFileSync(new URL('../../README.md', import.meta.url), 'utf8');
    const servers = await times(4, () => serve(t));
    const urls = servers.map(({ url }) => url);
    const [first, ...later] = [...readme.matchAll(/```js\n(.*?)```/gs)].map(([, block]) => block);
    const joined = first.replace(/.*\n$/, (lastLine) => later.join('') + lastLine);
    const program = joined.replace(/redis:\/\/127\.0\.0\.1:\d+/g, () => urls.shift());
    const packages = ['redis@6.4.0', 'pg@8.23.1', 'ioredis@5.11.1', 'ioredis-mock@8.13.1', '@opentelemetry/api@1.9.1'];
    const cwd = projectWith(t, packages);
    const env = { ...process.env, PGHOST: host, PGPORT: pool.options.port, PGUSER: 'postgres' };
    await pool.query('DROP TABLE account');
    execFileSync(process.execPath, ['--input-type=module', '-e', program], { cwd, env, timeout: 120_000 });
    const values = await servers[0].run('MGET release {bank}:b order:7:state invoice:42:state {invoice:42}:state');
    assert.equal(await servers[0].run('GET {acct:42}:invoice'), 'charged');
    assert.deepEqual(values, ['v2', '30', 'shipped', 'charged', 'paid']);
    assert.deepEqual((await pool.query('SELECT balance FROM account')).rows, [{ balance: 70 }]);
  });
});
