// A waiter gets null in a pause, as for a lock that is held. The error of its wait should name the missing replica.
import { codeOf, errorOf } from '../transport/wire.js';
import { patiently } from './patience.js';
import type { Runner } from './runner.js';

/** The question delays a wait whose time is up. */
const QUESTION_MS = 250;

/** The server's refusal, if it is in a pause. This renews a lease that does not exist, which changes nothing. */
export async function askForPause(runner: Runner): Promise<Error | undefined> {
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
