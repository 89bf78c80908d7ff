// How the views of one client share their lines. The test decides when a connection opens, and when a tick passes.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Detour } from '../dist/transport/detour.js';

/** A client whose server holds each reply until `answer` is called. */
class Client {
  origin = this;
  connections = [];
  handshake = async () => 'PONG';
  #views = [];
  #answers = [];
  route = () => 1;
  isClosed = () => false;

  connect() {
    const connection = {
      requests: [],
      isClosed: () => false,
      close: () => this.connections.splice(this.connections.indexOf(connection), 1),
      send: ([word]) => {
        if (word === 'PING') return this.handshake();
        connection.requests.push(word);
        return new Promise((answer) => this.#answers.push(answer));
      },
    };
    this.connections.push(connection);
    return connection;
  }

  /** Returns a function that sends a request, or holds it back as a router does. */
  view() {
    let held = [];
    const place = (word) => detour.prepare('key') && detour.send([word]);
    const flush = () => (held = held.filter((word) => !place(word)));
    const detour = new Detour(this, flush, 'locks');
    this.#views.push({ detour, flush, needsTicks: () => held.length > 0 || detour.isBusy || detour.isInUse });
    return (word) => place(word) || held.push(word);
  }

  async sendFromViews(count) {
    for (let index = 0; index < count; index++) this.view()('other');
    await nextTurn();
  }

  tick() {
    for (const { detour, flush } of this.#views.filter((view) => view.needsTicks())) {
      detour.tick();
      flush();
    }
  }

  async answer() {
    for (const answer of this.#answers.splice(0)) answer();
    for (const connection of this.connections) connection.requests = [];
    await nextTurn();
  }

  get loads() {
    return this.connections.map(({ requests }) => requests.length);
  }

  /** The open requests of a line, from this one on. */
  from(word) {
    const { requests = [] } = this.connections.find(({ requests }) => requests.includes(word)) ?? {};
    return requests.slice(requests.indexOf(word));
  }
}

test('views get more lines as they fill up, but at most 32, and idle lines close', async () => {
  const client = new Client();
  await client.sendFromViews(32);
  assert.deepEqual(client.loads, Array(8).fill(4));
  await client.sendFromViews(48);
  assert.deepEqual(client.loads, Array(20).fill(4));
  await client.sendFromViews(560);
  assert.deepEqual(client.loads, Array(32).fill(20));

  await client.answer();
  for (let tick = 0; tick < 50; tick++) client.tick();
  assert.deepEqual(client.loads, []);
});

test('views that renew at once spread out, although they have had a line before', async () => {
  const client = new Client();
  const views = Array.from({ length: 128 }, () => client.view());
  for (const send of views) {
    send('acquire');
    await nextTurn();
    await client.answer();
  }
  assert.equal(client.connections.length, 8);
  for (const send of views) send('extend');
  await nextTurn();
  assert.deepEqual(client.loads, Array(32).fill(4));
});

test("a view's requests keep their order when another line gets room", async () => {
  const client = new Client();
  await client.sendFromViews(32);
  let connect;
  client.handshake = () => new Promise((resolve) => (connect = resolve));
  const [send, words] = [client.view(), [...'abcdefg']];
  send(words[0]);
  await client.answer();
  send(words[1]);
  connect();
  await nextTurn();
  client.tick();
  for (const word of words.slice(2)) send(word);
  assert.deepEqual(client.from('a'), words);
});

test('a view waits for a further connection only until its usual line has room', async () => {
  const client = new Client();
  await client.sendFromViews(32);
  client.handshake = () => new Promise(() => {});
  await client.sendFromViews(64);
  for (let roundTrip = 0; roundTrip < 2; roundTrip++) {
    await client.answer();
    assert.deepEqual(client.loads.filter(Boolean), Array(8).fill(4));
  }
});

for (const [fault, handshake, ticks] of [
  ['is refused', () => Promise.reject(new Error('ERR max number of clients reached')), 0],
  ['does not open', () => new Promise(() => {}), 1],
]) {
  test(`a view uses its full line if a further connection ${fault}`, async () => {
    const client = new Client();
    await client.sendFromViews(32);
    client.handshake = handshake;
    const send = client.view();
    send('acquire');
    await nextTurn();
    if (ticks) client.tick();
    send('release');
    assert.deepEqual(client.from('acquire'), ['acquire', 'release']);
  });
}
