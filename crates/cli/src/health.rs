//! Says when a server keeps failing, and when it is back.

use std::sync::Once;

use lockfence_client::admin::{Admin, Health};
use tokio::sync::watch;

use crate::failure::of_server;
use crate::text;

/// Only the first call has an effect.
pub(crate) fn print_from_now_on(admin: &Admin) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        for (node, health) in admin.nodes().into_iter().zip(admin.health()) {
            tokio::spawn(print_changes(node, health));
        }
    });
}

async fn print_changes(node: String, mut changes: watch::Receiver<Health>) {
    let mut has_failed = matches!(*changes.borrow(), Health::Failing(_));
    while changes.changed().await.is_ok() {
        let health = changes.borrow_and_update().clone();
        match &health {
            Health::Failing(error) => {
                text::say(&format!("warning: a server keeps failing: {}", of_server(error)))
            }
            _ if has_failed => text::say(&format!("the server {node} is back")),
            _ => {}
        }
        has_failed = matches!(health, Health::Failing(_));
    }
}
