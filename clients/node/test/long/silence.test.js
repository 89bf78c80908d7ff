// oldest.js runs the same cases on the oldest drivers.
import { describe, test } from 'node:test';
import { ALL_DRIVERS, DRIVERS } from '../helpers.js';
import { testLostReplies, testSilence, testTimeouts } from '../silence.js';

describe('a connection that fails', { concurrency: true }, () => {
  for (const driver of DRIVERS) {
    testSilence(test, driver);
    testTimeouts(test, driver);
  }
  for (const driver of ALL_DRIVERS) testLostReplies(test, driver);
});
