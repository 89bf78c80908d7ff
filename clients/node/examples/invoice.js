// Alice pays an invoice under a lock of 5 seconds. In the middle her process freezes for 8 seconds. Bob gets the lock,
// and pays, too. Then hers goes on. See what becomes of Bob's receipt with redlock, and with lockfence/redlock:
//
//   npm run example
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import Redlock from 'redlock';
import FencedRedlock from 'lockfence/redlock';
import { startServer } from '../test/servers.js';

const patient = { retryCount: 50 };

const settle = {
  async redlock(redis, name) {
    await new Redlock([redis]).using(['invoice:1'], 5000, patient, async () => {
      await pay();
      await redis.set('{invoice:1}:receipt', `paid by ${name}`);
    });
  },
  async 'lockfence/redlock'(redis, name) {
    await new FencedRedlock([redis]).using(['invoice:2'], 5000, patient, async (signal, lock) => {
      await pay();
      await lock.write('invoice:2', '{invoice:2}:receipt', `paid by ${name}`);
    });
  },
};

async function pay() {
  process.send('pays the invoice');
  await sleep(2000);
}

async function tell(library, receipt, port) {
  const say = (text) => console.log(`${library.padEnd(18)} ${text}`);
  const start = (name) =>
    fork(import.meta.filename, [library, name, port]).on('message', (text) => say(`${name} ${text}`));
  const alice = start('Alice');
  await once(alice, 'message');
  alice.kill('SIGSTOP');
  say('Alice freezes');
  const thaw = sleep(8000);
  await once(start('Bob'), 'exit');
  await thaw;
  alice.kill('SIGCONT');
  say('Alice goes on');
  await once(alice, 'exit');
  const redis = new Redis(port, '127.0.0.1');
  say(`The receipt: ${await redis.get(receipt)}`);
  redis.disconnect();
}

const [library, name, port] = process.argv.slice(2);
if (library) {
  const redis = new Redis(port, '127.0.0.1');
  await settle[library](redis, name).catch((error) => process.send(`gets an error. ${error.name}: ${error.message}`));
  process.disconnect();
  redis.disconnect();
} else {
  const server = await startServer();
  await Promise.all([
    tell('redlock', '{invoice:1}:receipt', server.port),
    tell('lockfence/redlock', '{invoice:2}:receipt', server.port),
  ]);
  await server.stop();
}
