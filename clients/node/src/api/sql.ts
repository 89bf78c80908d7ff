// Fences in PostgreSQL: one row for each lock, with the highest token that has been there.
import { Fenced, quoted } from './errors.js';
import type { Renewal } from './renewal.js';

/** A client of `pg`. */
export interface SqlClient {
  query(text: string, values?: string[]): Promise<{ readonly rows: readonly unknown[] }>;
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

/** By SQLSTATE. */
const REMEDIES = new Map([
  ['25P01', OUTSIDE],
  ['42P01', "the table lockfence_fences is missing: call createTable() from 'lockfence/sql' once"],
]);

/** Creates the table `lockfence_fences`, unless it exists. */
export async function createTable(client: SqlClient): Promise<void> {
  checkClient(client);
  await client.query(CREATE);
}

export async function fenceSql(client: SqlClient, renewals: readonly Renewal[]): Promise<void> {
  checkClient(client);
  // A pool may give BEGIN and the fence the same connection by chance, and the write another.
  if ('idleCount' in client) throw new TypeError(OUTSIDE);
  for (const renewal of renewals) renewal.checkExclusive();
  try {
    if (client.getTransactionStatus?.() !== IN_TRANSACTION) await client.query(REQUIRE_TRANSACTION);
    for (const { quorum, terms, token } of renewals) {
      const { rows } = await client.query(ADVANCE, [quorum.first.keyOf(terms.name), String(token)]);
      if (!Array.isArray(rows)) throw new TypeError('expected a client of pg: the result of query() has no rows');
      if (rows.length > 0) continue;
      throw new Fenced(`token ${token} is stale: lock ${quoted(terms.name)} has had a later holder. Stop working.`);
    }
  } catch (error) {
    const remedy = REMEDIES.get(Object(error).code);
    throw remedy ? new Error(remedy, { cause: error }) : error;
  }
  // The statements may have waited long for an earlier holder's transaction.
  for (const renewal of renewals) renewal.checkHeld();
}

function checkClient(client: SqlClient): void {
  if (typeof client?.query !== 'function') throw new TypeError('expected a client of pg');
}
