// A fenced deposit with Drizzle. See ../sql.md.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import { eq, sql } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { date, integer, pgTable } from 'drizzle-orm/pg-core';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const accounts = pgTable('accounts', { id: integer().primaryKey(), balance: integer().notNull(), expiry: date() });
const db = drizzle(databaseUrl);
// Without these listeners, a dropped connection crashes the process.
db.$client.on('error', console.error).on('connect', (client) => client.on('error', console.error));

export async function deposit(id: number, amount: number) {
  await locks.using(`lock:account:${id}`, { wait: 30_000 }, (lock) =>
    db.transaction(async (tx) => {
      await lock.fenceSql({
        query: (text, values = []) => {
          const parts = text.split(/\$\d/); // the text around $1 and $2, as in a template literal
          return tx.execute(sql(Object.assign(parts, { raw: parts }), ...values));
        },
      });
      const [account] = await tx.select().from(accounts).where(eq(accounts.id, id));
      if (!account) throw new Error('no such account');
      await tx.update(accounts).set({ balance: account.balance + amount }).where(eq(accounts.id, id));
    }),
  );
}
