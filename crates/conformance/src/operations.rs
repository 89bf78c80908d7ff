//! Requests that run in the background, each in a task of its own.

use std::collections::HashMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Waker};

use serde_json::{Value, json};
use tokio::sync::oneshot;

pub(crate) struct Operations {
    /// An operation is cancelled when its entry is dropped.
    wanted: HashMap<u32, oneshot::Sender<()>>,
    report: Sender<Value>,
    replies: Receiver<Value>,
}

impl Operations {
    pub(crate) fn new() -> Self {
        let (report, replies) = channel();
        Self { wanted: HashMap::new(), report, replies }
    }

    pub(crate) fn start(&mut self, number: u32, request: impl Future<Output = Value> + Send + 'static) {
        let (wanted, cancelled) = oneshot::channel();
        self.wanted.insert(number, wanted);
        let report = self.report.clone();
        let mut operation = Box::pin(async move {
            let mut reply = tokio::select! {
                reply = request => reply,
                _ = cancelled => json!({ "error": "Cancelled" }),
            };
            if let Some(fields) = reply.as_object_mut() {
                fields.insert("number".into(), number.into());
            }
            report.send(reply)
        });
        // The first step runs here, so that the operation has begun when the test goes on.
        if operation.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            tokio::spawn(operation);
        }
    }

    pub(crate) fn cancel(&mut self, number: u32) {
        self.wanted.remove(&number);
    }

    pub(crate) fn take_ended(&self) -> Value {
        self.replies.try_iter().collect()
    }
}
