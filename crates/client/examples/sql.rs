//! Fences data in SQL. This uses SQLite; PostgreSQL takes the same two statements.
//!
//! ```text
//! cargo run -p lockfence-client --example sql -- redis://127.0.0.1:6379
//! ```
use std::error::Error;
use std::time::Duration;

use lockfence_client::Options;
use lockfence_client::blocking::{Held, Lockfence};
use rusqlite::Connection;

/// Run this once, in a migration. With PostgreSQL, a role that has a schema of its own would get a second table from it, and so
/// fences that no other role sees.
const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS lockfence_fences (name TEXT PRIMARY KEY, token BIGINT NOT NULL)";

/// Returns no row if a later holder has been here. Only for exclusive locks: several holders would fence each other.
const FENCE: &str = "INSERT INTO lockfence_fences (name, token) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE lockfence_fences.token <= excluded.token
    RETURNING token";

/// Returns the new balance, or `None` if the holder is fenced.
fn deposit(db: &mut Connection, held: &Held, amount: i64) -> Result<Option<i64>, Box<dyn Error>> {
    let transaction = db.transaction()?;
    // Before any read: otherwise an earlier holder could still change what this one has read.
    if !transaction.prepare(FENCE)?.exists((str::from_utf8(held.name())?, i64::try_from(held.token())?))? {
        return Ok(None);
    }
    let balance: i64 = transaction.query_row("SELECT balance FROM account", (), |row| row.get(0))?;
    transaction.execute("UPDATE account SET balance = $1", [balance + amount])?;
    transaction.commit()?;
    Ok(Some(balance + amount))
}

fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://127.0.0.1:6379".to_owned());
    let locks = Lockfence::new(lockfence_client::Lockfence::builder().node(url))?;
    let mut db = Connection::open_in_memory()?;
    db.execute(CREATE_TABLE, ())?;
    db.execute("CREATE TABLE account AS SELECT 100 AS balance", ())?;

    // Alice stalls until her lease has expired, and Bob gets the lock.
    let alice =
        locks.acquire("account", Options::wait_forever().ttl(Duration::from_secs(1)).without_renewal())?;
    let bob = locks.acquire("account", Options::wait_forever())?;
    for (name, held) in [("bob", &bob), ("alice", &alice), ("bob", &bob)] {
        match deposit(&mut db, held, 30)? {
            Some(balance) => println!("{name}: balance {balance}"),
            None => println!("{name} is fenced"),
        }
    }
    Ok(())
}
