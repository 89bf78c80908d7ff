import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Health } from '../dist/transport/health.js';

/** The numbers of those ticks that begin a silence. */
const silencesIn = (health, length) => Array.from({ length }, (_, at) => at + 1).filter(() => health.onTick());

test('a connection is silent from the fourth tick without an answer, until the next answer', () => {
  const health = new Health();
  health.onSent();
  assert.deepEqual(silencesIn(health, 3), []);
  assert.equal(health.onAnswer(), false);
  assert.deepEqual(silencesIn(health, 10), [4]);
  health.onEnded();
  assert.deepEqual([health.isSilent, health.onAnswer(), health.isSilent], [true, true, false]);
});

test('idle time does not count, and a further request does not start the count again', () => {
  const health = new Health();
  assert.deepEqual(silencesIn(health, 10), []);
  health.onSent();
  assert.deepEqual(silencesIn(health, 3), []);
  health.onSent();
  assert.deepEqual(silencesIn(health, 1), [1]);
});

test('a late answer counts for four ticks', () => {
  const health = new Health();
  health.onLateAnswer();
  silencesIn(health, 3);
  assert(health.answersLate);
  health.onTick();
  assert(!health.answersLate);
});

test('one sounding is open at a time, unless the route changes', () => {
  const health = new Health();
  const [former, current] = [health.beginSounding('a'), health.beginSounding('b')];
  health.endSounding(former);
  assert.equal(health.beginSounding('b'), undefined);
  health.endSounding(current);
  assert(health.beginSounding('b'));
});
