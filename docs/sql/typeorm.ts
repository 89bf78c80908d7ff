// A fenced deposit with TypeORM. See ../sql.md.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import { DataSource, EntitySchema } from 'typeorm';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const Account = new EntitySchema<{ id: number; balance: number; expiry: string | null }>({
  name: 'accounts',
  columns: { id: { type: 'int', primary: true }, balance: { type: 'int' }, expiry: { type: 'date', nullable: true } },
});
const dataSource = await new DataSource({ type: 'postgres', url: databaseUrl, entities: [Account] }).initialize();

export async function deposit(id: number, amount: number) {
  let account = await dataSource.manager.findOneByOrFail(Account, { id }); // loaded before the lock

  await locks.using(`lock:account:${account.id}`, { wait: 30_000 }, (lock) =>
    dataSource.transaction(async (tx) => {
      await lock.fenceSql({ query: async (text, values) => ({ rows: await tx.query(text, values) }) });
      account = await tx.findOneByOrFail(Account, { id });
      account.balance += amount;
      await tx.save(Account, account);
    }),
  );
}
