// A fenced deposit with Sequelize. See ../sql.md.
//
// Pass `transaction` to every call, or it runs outside the fence.

import { Lockfence } from 'lockfence';
import { createClient } from 'redis';
import { DataTypes, Model, QueryTypes, Sequelize } from 'sequelize';

const redis = await createClient({ url: 'redis://127.0.0.1:7379' }).on('error', console.error).connect();
const locks = new Lockfence(redis);
const databaseUrl = process.env.DATABASE_URL!;

const sequelize = new Sequelize(databaseUrl, { logging: false });

class Account extends Model {
  declare balance: number;
}
Account.init({ balance: DataTypes.INTEGER, expiry: DataTypes.DATEONLY }, { sequelize, tableName: 'accounts', timestamps: false });

export async function deposit(id: number, amount: number) {
  const account = await Account.findByPk(id, { rejectOnEmpty: true }); // loaded before the lock

  await locks.using(`lock:account:${id}`, { wait: 30_000 }, (lock) =>
    sequelize.transaction(async (transaction) => {
      await lock.fenceSql({
        query: async (text, bind = []) => ({
          rows: await sequelize.query(text, { bind, transaction, type: QueryTypes.SELECT }),
        }),
      });
      await account.reload({ transaction });
      await account.update({ balance: account.balance + amount }, { transaction });
    }),
  );
}
