// Fences in PostgreSQL: one row for each lock, with the highest token that has been there.
import { isDeepStrictEqual } from '../builtins.js';
import { Fenced, quoted } from './errors.js';
import type { Renewal } from './renewal.js';

/** A `pg` client, or an adapter for an ORM's transaction. docs/sql.md has an adapter for each common ORM. */
export interface SqlClient {
  /**
   * Runs a SQL statement in your transaction. The result's `rows` must contain exactly the rows that the statement
   * returned. Otherwise, `fenceSql` may accept a stale token.
   */
  query(text: string, values?: string[]): Promise<{ readonly rows: readonly unknown[] }>;
  /**
   * Returns `'T'` inside a transaction. If you omit this method, `fenceSql` runs an extra statement to check that a
   * transaction is open.
   */
  getTransactionStatus?(): string | null;
}

// IF NOT EXISTS alone fails if two callers create the table at once.
const CREATE = `
  DO $$ BEGIN
    IF to_regclass('lockfence_fences') IS NULL THEN
      CREATE TABLE IF NOT EXISTS lockfence_fences (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
    END IF;
  EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
  END $$`;

const ADVANCE = `
  INSERT INTO lockfence_fences (name, token) VALUES ($1, $2)
  ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE lockfence_fences.token <= excluded.token
  RETURNING token`;

/** Fails outside of a transaction. Inside one it takes only the lock that ADVANCE takes anyway. */
const REQUIRE_TRANSACTION = 'LOCK TABLE lockfence_fences IN ROW EXCLUSIVE MODE';
const IN_TRANSACTION = 'T';

const OUTSIDE =
  'fenceSql() protects nothing outside of a transaction: call it after BEGIN, on one client and not a pool';

const EXPECTED = 'expected a client of pg';
const ADAPTERS = "For an ORM's transaction, use an adapter from lockfence's docs/sql.md";

/** By SQLSTATE. */
const REMEDIES = new Map([
  ['25P01', OUTSIDE],
  ['42P01', "the table lockfence_fences is missing: call createTable() from 'lockfence/sql' once"],
]);

/** Creates the `lockfence_fences` table that `fenceSql` needs, unless it already exists in the search path. */
export async function createTable(client: SqlClient): Promise<void> {
  checkClient(client);
  await client.query(CREATE);
}

export async function fenceSql(client: SqlClient, renewals: readonly Renewal[]): Promise<void> {
  checkClient(client);
  // A pool may give BEGIN and the fence the same connection by chance, and the write another.
  if ('idleCount' in client) throw new TypeError(OUTSIDE);
  for (const renewal of renewals) {
    renewal.checkExclusive();
    renewal.checkNotDetached();
  }
  try {
    if (client.getTransactionStatus?.() !== IN_TRANSACTION) await client.query(REQUIRE_TRANSACTION);
    for (const renewal of renewals) {
      if (await advance(client, renewal)) continue;
      const { terms, token } = renewal;
      throw new Fenced(`token ${token} is stale: lock ${quoted(terms.name)} has had a later holder. Stop working.`);
    }
  } catch (error) {
    const remedy = REMEDIES.get(Object(error).code);
    throw remedy ? new Error(remedy, { cause: error }) : error;
  }
  // The statements may have waited long for an earlier holder's transaction.
  for (const renewal of renewals) renewal.checkHeld();
}

/** False if a later holder has been here. */
async function advance(client: SqlClient, { quorum, terms, token }: Renewal): Promise<boolean> {
  const name = quorum.first.keyOf(terms.name);
  const rows = await offerToken(client, name, String(token));
  if (rows.length === 0) return false;
  if (rows.length === 1 && isRow(rows[0])) return true;
  // Under a fake lock, the client is usually a mock that gives every query the same rows.
  if (quorum.first.driver.fakeFor) return true;
  // An adapter may reshape the row, but one that wraps the result never reports a rejection. Token 0 is always rejected.
  const rejected = await offerToken(client, name, '0');
  if (rejected.length === 0 || (await isMock(client, rejected))) return true;
  throw new TypeError(`${EXPECTED}: query() returned something other than the statement's rows. ${ADAPTERS}`);
}

/** A mock's row may lack the token. A wrapped result shows itself by a list, or by an empty value such as a count of 0. */
function isRow(row: unknown): boolean {
  const fields = Object(row);
  return Boolean(fields.token) || [row, ...Object.values(fields)].every((value) => value && !Array.isArray(value));
}

/** A mock gives the same rows for a statement that returns none, and for one that returns a row. */
async function isMock(client: SqlClient, rejected: readonly unknown[]): Promise<boolean> {
  // So does Sequelize with the query type UPSERT, but its result begins with an empty value.
  if (!rejected.flat()[0]) return false;
  const { rows } = Object(await client.query('SELECT 1 AS token'));
  return isDeepStrictEqual(rows, rejected);
}

async function offerToken(client: SqlClient, name: string, token: string): Promise<readonly unknown[]> {
  const { rows } = Object(await client.query(ADVANCE, [name, token]));
  if (!Array.isArray(rows)) throw new TypeError(`${EXPECTED}: the result of query() has no rows. ${ADAPTERS}`);
  return rows;
}

function checkClient(client: SqlClient): void {
  if (typeof client?.query !== 'function') throw new TypeError(`${EXPECTED}. ${ADAPTERS}`);
}
