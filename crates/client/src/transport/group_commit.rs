//! Lets many writes share one WAIT or WAITAOF.
//!
//! These commands block their connection, and report on all its earlier writes. So the writes that arrive while all
//! connections are busy are sent together, with one wait at their end.

use futures_util::future::join_all;
use redis::{Cmd, Value};
use tokio::sync::{Semaphore, oneshot};

use super::request::Request;
use super::wire::{Answer, not_understood};
use crate::mutex::Mutex;

/// How many groups are on their way at once, each on its own connection.
const GROUPS_MAX: usize = 8;

struct Write {
    cmd: Cmd,
    /// The `WAIT` or `WAITAOF` commands that follow the write.
    waits: Request,
    tell: oneshot::Sender<Answer>,
}

/// The writes that wait for a connection to one server.
pub(super) struct GroupCommit {
    pending: Mutex<Vec<Write>>,
    connections: Semaphore,
}

impl GroupCommit {
    pub(super) fn new() -> Self {
        Self { pending: Mutex::default(), connections: Semaphore::new(GROUPS_MAX) }
    }

    /// Adds a request of one write and its waits. A [`Self::flush`] must follow.
    pub(super) fn add(&self, mut waits: Request) -> oneshot::Receiver<Answer> {
        let (tell, answer) = oneshot::channel();
        self.pending.lock().push(Write { cmd: waits.cmds.remove(0), waits, tell });
        answer
    }

    /// Sends the next group, and answers each write as if it had been sent alone. `send` also gets the number of writes.
    pub(super) async fn flush<Sent: Future<Output = Answer>>(
        &self,
        send: impl FnOnce(Request, usize) -> Sent,
    ) {
        let _connection = self.connections.acquire().await;
        let mut group = self.next_group();
        let Some(first) = group.first() else { return };
        let cmds = group.iter().map(|write| &write.cmd).chain(&first.waits.cmds).cloned().collect();
        let (request, writes) =
            (Request { cmds, role: first.waits.role.clone(), ..first.waits }, group.len());
        let answer = tokio::select! {
            biased;
            // This closes the connection, so that a renewal that was given up does not arrive later.
            _ = join_all(group.iter_mut().map(|write| write.tell.closed())) => return,
            answer = send(request, writes) => answer,
        };
        for (index, write) in group.into_iter().enumerate() {
            let own = match &answer {
                Ok(Value::Array(all)) => Ok(Value::Array(
                    all.get(index).into_iter().chain(all.iter().skip(writes)).cloned().collect(),
                )),
                Ok(other) => Err(not_understood(other)),
                Err(failure) => Err(failure.clone()),
            };
            // The caller may have timed out.
            let _ = write.tell.send(own);
        }
    }

    /// Takes the oldest write and all others with the same wait commands. `ASKING` covers one command, so only the first may need
    /// it.
    fn next_group(&self) -> Vec<Write> {
        let mut pending = self.pending.lock();
        pending.retain(|write| !write.tell.is_closed());
        if pending.is_empty() {
            return Vec::new();
        }
        let first = pending.remove(0);
        let fits = |Write { waits, .. }: &mut Write| {
            let [own, firsts] = [&*waits, &first.waits].map(|it| it.cmds.iter().flat_map(Cmd::args_iter));
            !waits.asking && own.eq(firsts)
        };
        let mut group: Vec<Write> = pending.extract_if(.., fits).collect();
        group.insert(0, first);
        group
    }
}
