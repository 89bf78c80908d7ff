//! Locks that stay held until the test releases them by their numbers.

use std::collections::BTreeMap;

use lockfence_client::{Held, Lockfence};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::{Arguments, Result};

static KEPT: Mutex<BTreeMap<u32, Held>> = Mutex::const_new(BTreeMap::new());

pub(crate) async fn keep(locks: &Lockfence, with: &Arguments) -> Result<Value> {
    let held = locks.acquire(&with.name, with.options()).await?;
    let token = held.token();
    KEPT.lock().await.insert(with.number, held);
    Ok(json!(token))
}

pub(crate) async fn release(number: u32) -> Result<Value> {
    let held = KEPT.lock().await.remove(&number).ok_or("no lock")?;
    held.release().await;
    Ok(Value::Null)
}
