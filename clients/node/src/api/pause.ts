// A waiter gets null in a pause, as for a lock that is held. The error of its wait should name the missing replica.
import type { Quorum } from '../transport/quorum.js';
import { codeOf, errorOf } from '../transport/wire.js';
import { patiently } from './patience.js';
import type { Runner } from './runner.js';

/** The question delays a wait whose time is up. */
const QUESTION_MS = 250;

/** The open questions, by the lock's name. Many waits can end at once. */
const allQuestions = new WeakMap<Quorum, Map<string, Promise<Error | undefined>>>();

/** The server's refusal, if it is in a pause. */
export function askForPause(runner: Runner): Promise<Error | undefined> {
  const { quorum, terms } = runner;
  const questions = allQuestions.get(quorum) ?? new Map<string, Promise<Error | undefined>>();
  allQuestions.set(quorum, questions);
  const question = questions.get(terms.name) ?? ask(runner).finally(() => questions.delete(terms.name));
  questions.set(terms.name, question);
  return question;
}

/** This renews a lease that does not exist, which changes nothing. */
async function ask(runner: Runner): Promise<Error | undefined> {
  const { name, ttl } = runner.terms;
  const server = runner.quorum.first;
  const key = server.keyOf(name);
  let refusal: Error | undefined;
  const asked = server.send('ask', key, ['LOCK.EXTEND', key, runner.newOwner().text, ttl]).then(
    () => {},
    (error) => {
      if (codeOf(error) === 'NOREPLICAS') refusal = errorOf(error);
    },
  );
  await patiently(asked, QUESTION_MS);
  return refusal;
}
