// oldest.test.js runs the same cases with the oldest drivers.
import { describe, test } from 'node:test';
import { CASES } from '../confirmations.js';
import { DRIVERS } from '../helpers.js';

describe('before a confirmation', { concurrency: 4 }, () => {
  for (const driver of DRIVERS) {
    for (const [name, run] of Object.entries(CASES)) test(`${driver.name}: ${name}`, (t) => run(t, driver));
  }
});
