// A relay that counts round trips without a clock: it holds each reply until the test lets it through.
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { defer, host, until } from './helpers.js';

const TRIPS_MAX = 500;

/** Replies pass freely, except between `hold()` and `open()`. `sent` has all that clients have sent since `hold()`. */
export async function startRelay(t, server) {
  let held;

  /**
   * Resolves when the lock commands that are under way have been answered, unless they block. Background checks do not
   * count, because those of many locks never pause.
   */
  async function settle() {
    let before;
    do {
      before = relay.count('LOCK.');
      for (let turn = 0; turn < 3; turn++) await nextTurn();
      await server.run('PING');
      await server.run('PING');
    } while (before !== relay.count('LOCK.'));
  }

  const relay = {
    sent: '',
    count: (word) => relay.sent.split(word).length - 1,
    hold() {
      held = [];
      relay.sent = '';
    },
    open() {
      for (const deliver of held ?? []) deliver();
      held = undefined;
    },
    /** Delivers one round of replies after another, until `isDone()`. Resolves to the number of rounds. */
    async tripsUntil(isDone, beforeEach = () => {}) {
      for (let trips = 0; trips < TRIPS_MAX; trips++) {
        await until(() => isDone() || held.length > 0);
        await settle();
        if (isDone()) return trips;
        beforeEach();
        for (const deliver of held.splice(0)) deliver();
      }
      throw new Error(`still not true: ${isDone}`);
    },
    /** Resolves to the result of `work`, and the round trips that it has taken. */
    async measure(work) {
      let isDone = false;
      relay.hold();
      const [result, trips] = await Promise.all([
        work().finally(() => (isDone = true)),
        relay.tripsUntil(() => isDone),
      ]);
      relay.open();
      return { result, trips };
    },
  };

  const listener = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ host, port: server.port, noDelay: true });
    client.on('data', (bytes) => {
      relay.sent += bytes;
      upstream.write(bytes);
    });
    upstream.on('data', (bytes) => (held ? held.push(() => client.write(bytes)) : client.write(bytes)));
    client.on('error', () => {}).on('close', () => upstream.end());
    upstream.on('error', () => {}).on('close', () => client.destroy());
    defer(t, () => upstream.destroy());
  });
  await once(listener.listen(0, host), 'listening');
  defer(t, () => listener.close());
  return Object.assign(relay, { port: listener.address().port });
}
