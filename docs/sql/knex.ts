// A fenced deposit with Knex. See ../sql.md.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import knex from 'knex';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const db = knex({ client: 'pg', connection: databaseUrl });

export async function deposit(id: number, amount: number) {
  await locks.using(`lock:account:${id}`, { wait: 30_000 }, (lock) =>
    db.transaction(async (tx) => {
      await lock.fenceSql({ query: (text, values = []) => tx.raw(text.replace(/\$\d/g, '?'), values) });
      const account = await tx('accounts').where({ id }).first();
      await tx('accounts').where({ id }).update({ balance: account.balance + amount });
    }),
  );
}
