// A fenced deposit with Prisma. See ../sql.md.
//
// This example needs version 7 of `prisma`, `@prisma/client` and `@prisma/adapter-pg`. Copy `schema.prisma`, or add
// its `LockfenceFence` model to your own schema, and run `npx prisma generate`.
//
// `$queryRawUnsafe` is safe here, because the statement is a constant and the lock name is a bound parameter.
// Prisma's transaction `timeout`, 5 s by default, includes any time that the fence spends waiting for an earlier
// holder's transaction. If Prisma reports an expired transaction, it has rolled that transaction back.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import { PrismaPg } from '@prisma/adapter-pg';
import { PrismaClient } from './generated/client.js';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const prisma = new PrismaClient({
  adapter: new PrismaPg({ connectionString: databaseUrl }),
  transactionOptions: { maxWait: 10_000, timeout: 30_000 },
});

export async function deposit(id: number, amount: number) {
  await locks.using(`lock:account:${id}`, { wait: 30_000 }, (lock) =>
    prisma.$transaction(async (tx) => {
      await lock.fenceSql({
        query: async (text, values = []) => ({ rows: await tx.$queryRawUnsafe<unknown[]>(text, ...values) }),
      });
      const account = await tx.account.findUniqueOrThrow({ where: { id } });
      await tx.account.update({ where: { id }, data: { balance: account.balance + amount } });
    }),
  );
}
