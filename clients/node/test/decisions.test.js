// Runs the protocol against the table of decisions that all libraries share. The table's `format` explains it.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { Attempt } from '../dist/protocol/attempt.js';
import { Hold } from '../dist/protocol/hold.js';
import { NO_ANSWER, Owner } from '../dist/protocol/message.js';
import { Release } from '../dist/protocol/release.js';
import { ANSWER_MS } from '../dist/protocol/timeout.js';
import { decode, decodeError } from '../dist/transport/wire.js';

const { cases } = JSON.parse(readFileSync(new URL('../../conformance/shared/decisions.json', import.meta.url)));

const [TTL, REPLY_MS, END_MS] = [10_000, 10, 30_000];
/** The transport fails a request about this long after it was sent. */
const SILENCE_MS = ANSWER_MS + 250;
const GIVEN = ['name', 'grants', 'loses', 'rules', 'renews', 'shared', 'stalls', 'releases_at'];
const WORDS = { noQuorum: 'unavailable', notHeld: 'not held' };

class ScriptedServer {
  hasLease = false;
  releases = 0;

  constructor({ grants, loses = [], rules = [] }, index) {
    this.grant = grants[index];
    this.losesAt = loses[index] ?? Number.POSITIVE_INFINITY;
    this.rules = rules.filter(({ servers }) => servers.includes(index)).map((rule) => ({ ...rule }));
  }

  /** The reply, and after how many ms it arrives. */
  answer(command, now) {
    if (this.losesAt <= now) [this.hasLease, this.losesAt] = [false, Number.POSITIVE_INFINITY];
    if (command.kind === 'release') this.releases++;
    const { reply = this.#usualReply(command), delay = REPLY_MS, waiters = 0 } = this.#ruleFor(command, now) ?? {};
    if (reply === 'silent') return [NO_ANSWER, SILENCE_MS];
    if (reply === 'held') return [decode(command, { granted: 0, owner: 'other', 'ttl-ms': 5000, waiters }), delay];
    if (typeof reply === 'string') return [decodeError(command, new Error(reply), false), delay];
    if (command.kind === 'acquire') this.hasLease = true;
    return [decode(command, reply), delay];
  }

  #usualReply({ kind }) {
    const { hasLease } = this;
    if (kind === 'release') this.hasLease = false;
    if (kind === 'check' && !hasLease) return 'FENCED the token is stale';
    return kind === 'acquire' ? this.grant : Number(hasLease);
  }

  #ruleFor({ kind, minToken }, now) {
    const rule = this.rules.find(
      ({ request, from = 0, until = END_MS + 1, above, first = 1 }) =>
        request === kind && from <= now && now < until && (above === undefined || minToken > above) && first > 0,
    );
    if (rule?.first) rule.first--;
    return rule;
  }
}

/** What has happened, in the table's words. */
function run(given) {
  const servers = given.grants.map((_, index) => new ScriptedServer(given, index));
  const settings = { servers: servers.length, ttl: TTL, mode: given.shared ? 'shared' : 'exclusive' };
  const [stallsFrom, stallsUntil] = given.stalls ?? [0, 0];
  const [sessions, seen] = [[], {}];
  let [now, id, replies, hold, release] = [0, 0, [], undefined, undefined];

  /** As in the library, late replies go to the machine that has replaced the one that asked. */
  const start = (make) => {
    const session = {
      send(server, owner, command) {
        const request = { id: ++id, server, owner, command, sentAt: now };
        const [reply, delay] = servers[server].answer(command, now);
        owner.onSent(request);
        replies.push({ at: now + delay, session, request, reply });
        return request;
      },
      release: (owner) => start((effects) => new Release(settings, effects, owner, now)),
      newOwner: () => new Owner('owner', servers.length),
      proposeToken: () => 1,
      jittered: (ms) => ms,
    };
    sessions.push(session);
    session.machine = make(session);
    return session;
  };
  const main = start((effects) => new Attempt(settings, effects, { limit: 'none', order: [...servers.keys()] }, 0));
  const afterStep = () => {
    const { outcome } = main.machine;
    if (outcome) seen.result = outcome.grant?.token ?? WORDS[outcome.kind] ?? outcome.kind;
    if (outcome?.grant) hold = main.machine = new Hold(settings, main, outcome.grant, given.renews ?? true, now);
  };

  for (; now <= END_MS; now++) {
    if (stallsFrom <= now && now < stallsUntil) continue;
    const due = replies.filter(({ at }) => at <= now).sort((a, b) => a.at - b.at);
    if (due.length > 0) replies = replies.filter(({ at }) => at > now);
    for (const { session, request, reply } of due) {
      request.owner.onReply(request, reply);
      session.machine.onReply(request, reply, now);
      afterStep();
    }
    for (const { machine } of sessions) if (machine.deadline <= now) machine.onTime(now);
    afterStep();
    if (given.releases_at === now) release = main.machine = new Release(settings, main, hold.owner, now);
    const state = hold && !release && hold.isHeld(now) ? 'held_at' : 'lost_at';
    if (given[state] === now) seen[state] = now;
  }
  if (release) seen.released = WORDS[release.result] ?? release.result;
  if (given.releases) seen.releases = servers.map(({ releases }, index) => Math.min(releases, given.releases[index]));
  return seen;
}

test('the table has cases', () => assert(cases.length > 0));

for (const given of cases) {
  const expected = Object.fromEntries(Object.entries(given).filter(([key]) => !GIVEN.includes(key)));
  test(given.name, () => assert.deepEqual(run(given), expected));
}
