// Many open requests to one server. The work for each must not grow with their number, or the process would stall.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Detour } from '../dist/transport/detour.js';
import { ignore } from '../dist/transport/driver.js';
import { Call, Router } from '../dist/transport/router.js';

const MANY = 200;

/** A router whose requests stay open until the test calls their entry in `answers`. */
function openRouter(t, traits) {
  const answers = [];
  const send = () => new Promise((resolve) => answers.push(resolve));
  const connect = () => ({ send, close: ignore, isClosed: () => false });
  const router = new Router({ ...traits, send, connect, route: ignore, isClosed: () => false });
  t.after(() => answers.map((answer) => answer(1)));
  return { router, answers };
}

async function routerInBacklog(t) {
  const { router, answers } = openRouter(t);
  router.send(Object.assign(callOf('ask', 'late'), { ticks: 3 }));
  answers.shift()(1);
  await nextTurn();
  return { router, answers };
}

function callOf(kind, key) {
  return new Call(kind, key, [kind, key], kind === 'write' ? undefined : `owner of ${key}`, ignore, ignore);
}

/** Sends calls for other locks. The result counts how often the router looks at one of them. */
function sendOthers(router, kind) {
  const looks = { count: 0 };
  const get = (call, name) => {
    looks.count++;
    return call[name];
  };
  for (let index = 0; index < MANY; index++) router.send(new Proxy(callOf(kind, `other ${index}`), { get }));
  return looks;
}

test('in a backlog, a further renewal looks only at the requests of its owner', async (t) => {
  const { router } = await routerInBacklog(t);
  const looks = sendOthers(router, 'extend');
  assert(router.hasBacklog);

  assert.equal(router.mayOvertake(callOf('extend', 'lock')), false);
  looks.count = 0;
  router.send(callOf('extend', 'lock'));
  assert.equal(router.mayOvertake(callOf('extend', 'lock')), true);
  assert.equal(looks.count, 0);
});

test('a further release that avoids the client looks only at the writes under its lock', (t) => {
  const { router } = openRouter(t, { isPool: true });
  const looks = sendOthers(router, 'write');
  router.send(callOf('release', 'first'));

  looks.count = 0;
  router.send(callOf('release', 'second'));
  assert.equal(looks.count, 0);
});

test('a renewal that overtakes a backlog holds back only the requests of its owner', async (t) => {
  const { router, answers } = await routerInBacklog(t);
  const [first, overtaking] = [callOf('extend', 'lock'), callOf('extend', 'lock')];
  router.send(first);
  router.send(overtaking);
  const answerPing = answers.pop();
  answerPing('PONG');
  await nextTurn();
  assert(overtaking.via instanceof Detour);

  const [other, release] = [callOf('extend', 'other'), callOf('release', 'lock')];
  const answerOvertaking = answers.pop();
  router.send(other);
  router.send(release);
  assert.deepEqual([other.via, release.via], ['client', 'nothing']);
  answerOvertaking(1);
  await nextTurn();
  assert.equal(release.via, 'client');
});

test("a release follows its owner's acquire on a detour, even if its copy on the client is answered first", async (t) => {
  const { router, answers } = openRouter(t);
  router.send(callOf('ask', 'lock'));
  answers.shift()(Promise.reject(new Error('Socket closed unexpectedly')));
  await nextTurn();

  const [acquire, release] = [callOf('ask', 'lock'), callOf('release', 'lock')];
  router.send(acquire);
  router.send(release);
  const [answerPing, answerCopy] = answers.splice(0);
  answerCopy(1);
  await nextTurn();
  answerPing('PONG');
  await nextTurn();
  assert(acquire.via instanceof Detour);
  assert.equal(release.via, acquire.via);
});
