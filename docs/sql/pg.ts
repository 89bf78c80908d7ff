// A fenced deposit with pg. See ../sql.md.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import pg from 'pg';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const pool = new pg.Pool({ connectionString: databaseUrl });
// Without these listeners, a dropped connection crashes the process.
pool.on('error', console.error).on('connect', (client) => client.on('error', console.error));

export async function deposit(id: number, amount: number) {
  await locks.using(`lock:account:${id}`, { wait: 30_000 }, async (lock) => {
    const client = await pool.connect();
    try {
      await client.query('BEGIN');
      await lock.fenceSql(client);
      const { rows } = await client.query('SELECT balance FROM accounts WHERE id = $1', [id]);
      await client.query('UPDATE accounts SET balance = $1 WHERE id = $2', [rows[0].balance + amount, id]);
      await client.query('COMMIT');
    } catch (error) {
      await client.query('ROLLBACK');
      throw error;
    } finally {
      client.release();
    }
  });
}
