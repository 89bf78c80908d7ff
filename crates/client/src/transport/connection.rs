//! One connection, which any thread may use and reset. Requests are sent in the order of their first poll.
//!
//! The kernel retransmits a request that got no answer, and delivers it when a partition ends. Only a reset discards it,
//! together with all other open requests.
//!
//! Each runtime that has requests open runs a [`Pump`] for them. The keeper looks at a connection that is in use now and then.
//! It writes and reads before it times a request out, so a blocked runtime never looks like a silent server.

use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, Weak};
use std::task::Wake;
use std::time::{Duration, Instant};

use lockfence_quorum::{Failure, FailureKind};
use redis::RedisError;
use tokio::runtime::{self, Handle};

use super::backlog::Backlog;
use super::errors::broken;
use super::pump::{Chore, Pump};
use super::request::{Limit, Request};
use super::stream::Stream;
use super::wire::Answer;
use crate::driver::{Alarm, Keeper, Turn, is_runtime_ending, reading_runtime, sleep_until};
use crate::mutex::Mutex;

/// A blocked runtime delays a request or its reply by this long, or twice as long if it has just read another.
const WATCH_AFTER: Duration = Duration::from_millis(10);
/// This many requests are written without waiting for more, so that the server works on them while the client prepares others.
const BATCH: u64 = 12;
/// A connection that has answered this recently is not checked.
const SURELY_OPEN: Duration = Duration::from_millis(10);

/// It is reset when it is dropped.
pub(super) struct Connection {
    keeper: &'static Keeper,
    /// `None` after a reset. It is held during system calls, and locked before `queue`.
    stream: Mutex<Option<Box<dyn Stream>>>,
    needs_pumps: bool,
    queue: Mutex<Queue>,
    /// How many callers wait for an answer. It rises only while `queue` is locked.
    callers: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    is_reset: bool,
    unwritten: Vec<u8>,
    backlog: Backlog,
    /// Whether the last read brought several replies, so that several requests are likely to follow.
    is_busy: bool,
    readers: Vec<Reader>,
    /// The keeper's next look, and how many requests were answered when it was set.
    watch: Option<(Alarm, u64)>,
}

/// A runtime that reads the connection, at least until it has answered `until` requests.
struct Reader {
    runtime: runtime::Id,
    until: u64,
    pump: Arc<Pump>,
}

impl Connection {
    /// `stream` gets a function to call when it has a reply, in case that it has no socket to wait for.
    pub(super) fn new<S: Stream + 'static>(stream: impl FnOnce(Box<dyn Fn() + Send>) -> S) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let this = this.clone();
            let stream = stream(Box::new(move || this.upgrade().iter().for_each(|this| this.read())));
            Self {
                keeper: Keeper::current(),
                needs_pumps: stream.socket().is_some(),
                stream: Mutex::new(Some(Box::new(stream))),
                queue: Mutex::default(),
                callers: AtomicUsize::new(0),
            }
        })
    }

    /// Sends `request`, and waits for its answer until `limit`. `None` if the connection was reset before, and nothing was sent.
    pub(super) async fn send(
        self: &Arc<Self>,
        request: &Request,
        limit: Limit,
        defers: bool,
    ) -> Option<Answer> {
        let (answer, mut caller) = {
            let mut queue = self.queue.lock();
            if queue.is_reset {
                return None;
            }
            // A lone caller writes at once. Otherwise the pump does, together with the requests of other callers.
            let is_alone = queue.backlog.is_empty() && !queue.is_busy;
            let is_full = queue.backlog.unwritten() + 1 >= BATCH;
            // After a runtime's end, the process may exit before a pump runs.
            let writes = is_alone || is_full || !self.needs_pumps || is_runtime_ending();
            request.encode(defers, &mut queue.unwritten);
            let answer = queue.backlog.add(request, limit);
            self.callers.fetch_add(1, Ordering::Relaxed);
            self.watch_by(&mut queue, limit.expires.min(Instant::now() + WATCH_AFTER));
            let pump = self.attend(queue);
            if !(writes && self.write()) {
                pump.inspect(|pump| pump.ring());
            }
            (answer, Caller { connection: self, abandons_write: request.is_write() })
        };
        let answer = answer.await.unwrap_or_else(|_| Err(given_up()));
        caller.abandons_write = false;
        Some(answer)
    }

    /// Whether a request can be sent. On a connection that the server has closed, its outcome would be unknown.
    pub(super) fn is_open(&self) -> bool {
        if self.keeper.is_inherited() {
            return false;
        }
        let queue = self.queue.lock();
        // While a request is open, a pump or the keeper notices the end.
        if !queue.backlog.is_empty() || queue.backlog.has_answered_within(SURELY_OPEN) {
            return true;
        }
        drop(queue);
        self.read();
        !self.is_reset()
    }

    pub(super) fn is_reset(&self) -> bool {
        self.queue.lock().is_reset
    }

    pub(super) fn has_answered_within(&self, time: Duration) -> bool {
        self.queue.lock().backlog.has_answered_within(time)
    }

    /// Returns when a request with that limit would have timed out.
    pub(super) async fn reaches(&self, limit: Limit) {
        let due = || limit.due(self.queue.lock().backlog.answered_at);
        while Instant::now() < due() {
            sleep_until(due()).await;
        }
    }

    /// Returns whether nothing is left to write.
    fn write(&self) -> bool {
        let mut stream = self.stream.lock();
        let Some(open) = &mut *stream else { return true };
        let mut queue = self.queue.lock();
        queue.backlog.note_written();
        let commands = mem::take(&mut queue.unwritten);
        drop(queue);
        let written = open.write(commands);
        drop(stream);
        written.map_err(|error| self.break_off(self.queue.lock(), &error.into())).unwrap_or(true)
    }

    fn read(&self) {
        let mut stream = self.stream.lock();
        let Some(open) = &mut *stream else { return };
        let (expected, mut replies) = (self.queue.lock().backlog.expected, Vec::new());
        let result = open.read(expected, &mut replies);
        let mut queue = self.queue.lock();
        drop(stream);
        if !replies.is_empty() {
            (queue.is_busy, queue.backlog.answered_at) = (replies.len() > 1, Some(Instant::now()));
        }
        // Nothing was written while the stream was locked, so a further reply belongs to no request.
        let is_in_step = replies.len() <= expected;
        replies.into_iter().take(expected).for_each(|reply| queue.backlog.answer(reply));
        match result {
            Err(error) => self.break_off(queue, &error),
            Ok(()) if !is_in_step => self.reset(queue, given_up(), &given_up()),
            Ok(()) => {}
        }
    }

    fn break_off(&self, queue: MutexGuard<'_, Queue>, error: &RedisError) {
        // Only the first request can have got a reply that is not understood.
        let first = broken(error);
        let others = if first.kind == FailureKind::Unknown { first.clone() } else { given_up() };
        self.reset(queue, first, &others);
    }

    /// Makes the kernel discard what it has not delivered, and then fails all open requests.
    fn reset(&self, mut queue: MutexGuard<'_, Queue>, first: Failure, others: &Failure) {
        let old = mem::replace(&mut *queue, Queue { is_reset: true, ..Queue::default() });
        drop(queue);
        let stream = self.stream.lock().take();
        // Closing is enough, unless a child process has inherited the socket.
        #[cfg(target_os = "linux")]
        if let Some(socket) = stream.as_ref().and_then(|stream| stream.socket()) {
            let _ = rustix::net::connect_unspec(socket);
        }
        drop(stream);
        old.readers.iter().for_each(|reader| reader.pump.close());
        old.backlog.fail(first, others);
    }

    /// Makes this thread's runtime, or else the keeper's, read the replies to all requests so far. Returns its pump.
    fn attend(self: &Arc<Self>, mut queue: MutexGuard<'_, Queue>) -> Option<Arc<Pump>> {
        let here = reading_runtime().or_else(|| self.keeper.runtime().ok().cloned());
        let (here, until) = (here.filter(|_| self.needs_pumps)?, queue.backlog.added());
        if let Some(reader) = queue.readers.iter_mut().find(|reader| reader.runtime == here.id()) {
            reader.until = until;
            return Some(reader.pump.clone());
        }
        let pump = Arc::<Pump>::default();
        queue.readers.push(Reader { runtime: here.id(), until, pump: pump.clone() });
        drop(queue);
        here.spawn(Attendance { connection: Arc::downgrade(self), pump: pump.clone() }.run());
        Some(pump)
    }

    /// Ends the other runtimes' pumps if they wait for nothing, so that the keeper sleeps through short locks. Only a pump that
    /// runs can do so, and the keeper's therefore stays while a runtime is blocked.
    fn dismiss_others(&self, own: &Arc<Pump>) {
        let mut queue = self.queue.lock();
        let answered = queue.backlog.answered;
        let is_idle = |reader: &mut Reader| !Arc::ptr_eq(&reader.pump, own) && reader.until <= answered;
        let idle = Vec::from_iter(queue.readers.extract_if(.., is_idle));
        drop(queue);
        idle.iter().for_each(|reader| reader.pump.close());
    }

    fn watch_by(self: &Arc<Self>, queue: &mut Queue, at: Instant) {
        if queue.watch.as_ref().is_none_or(|(alarm, _)| at < alarm.at()) {
            let waker = Arc::new(Watch(Arc::downgrade(self))).into();
            queue.watch = Some((self.keeper.alarm(at, waker), queue.backlog.answered));
        }
    }

    /// The keeper's look at the connection.
    fn watch(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let answered = queue.watch.take().map(|(_, answered)| answered);
        let has_progress = |queue: &Queue| answered.is_none_or(|answered| answered < queue.backlog.answered);
        let mut is_written = true;
        if self.stream.is_locked() {
            // Another thread writes or reads, which takes long for a large value.
            return self.watch_by(&mut queue, Instant::now() + Duration::from_millis(1));
        }
        // A runtime that keeps up is left alone, because its tasks would otherwise change threads.
        if !has_progress(&queue) || queue.backlog.due.is_some_and(|due| due <= Instant::now()) {
            drop(queue);
            is_written = self.write();
            self.read();
            queue = self.queue.lock();
            if !queue.backlog.time_out(Instant::now()) {
                return self.reset(queue, given_up(), &given_up());
            }
        }
        let Some(due) = queue.backlog.due.filter(|_| !queue.backlog.is_empty()) else { return };
        let soon = due.min(Instant::now() + WATCH_AFTER);
        if has_progress(&queue) {
            return self.watch_by(&mut queue, soon);
        }
        // The server is slow, or a request waits for a lock. Listening costs less than looking again and again.
        let is_heard = queue.readers.iter().any(|reader| reader.runtime == Handle::current().id());
        self.watch_by(&mut queue, if is_heard || !self.needs_pumps { due } else { soon });
        self.attend(queue).filter(|_| !is_written).inspect(|pump| pump.ring());
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if !self.keeper.is_inherited() {
            self.reset(self.queue.lock(), given_up(), &given_up());
        }
    }
}

fn given_up() -> Failure {
    Failure::new(FailureKind::Unknown, "an earlier request got no answer")
}

/// Counts a caller that waits for its answer.
struct Caller<'c> {
    connection: &'c Connection,
    abandons_write: bool,
}

impl Drop for Caller<'_> {
    /// A write whose future is dropped is discarded at once if that harms no other request, and at its limit otherwise.
    fn drop(&mut self) {
        let Self { connection, abandons_write } = *self;
        connection.callers.fetch_sub(1, Ordering::Relaxed);
        if abandons_write && !connection.keeper.is_inherited() {
            let queue = connection.queue.lock();
            if connection.callers.load(Ordering::Relaxed) == 0 && !queue.backlog.is_empty() {
                connection.reset(queue, given_up(), &given_up());
            }
        }
    }
}

struct Watch(Weak<Connection>);

impl Wake for Watch {
    fn wake(self: Arc<Self>) {
        self.0.upgrade().inspect(Connection::watch);
    }
}

/// One runtime's task for a connection.
struct Attendance {
    connection: Weak<Connection>,
    pump: Arc<Pump>,
}

impl Attendance {
    async fn run(self) {
        if let Some(connection) = self.connection.upgrade() {
            self.pump.listen(|| connection.stream.lock().as_ref()?.socket()?.try_clone().ok());
        }
        let mut is_full = false;
        while let Some(chore) = self.pump.next(is_full).await
            && let Some(connection) = self.connection.upgrade().filter(|it| !it.keeper.is_inherited())
        {
            // The tasks that these replies wake run here.
            let _turn = Turn::begin();
            match chore {
                Chore::Read => {
                    connection.dismiss_others(&self.pump);
                    connection.read();
                }
                Chore::Write => is_full = !connection.write(),
            }
        }
    }
}

impl Drop for Attendance {
    /// This also runs if the runtime shuts down. The keeper then finishes its requests.
    fn drop(&mut self) {
        self.pump.close();
        if let Some(connection) = self.connection.upgrade() {
            connection.queue.lock().readers.retain(|reader| !Arc::ptr_eq(&reader.pump, &self.pump));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use futures_util::FutureExt as _;

    use super::*;
    use crate::driver::{block_on, note_end_of};
    use crate::transport::stream::Socket;

    fn connected() -> (TcpListener, TcpStream) {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        (server, socket)
    }

    fn ending_runtime() -> runtime::Runtime {
        let ending = runtime::Builder::new_current_thread().enable_io().build().unwrap();
        note_end_of(ending.handle());
        ending
    }

    /// The failure of a request if the server sends these bytes and closes the connection.
    fn answered_by(bytes: &'static [u8]) -> FailureKind {
        let (server, socket) = connected();
        std::thread::spawn(move || {
            let (mut connection, _) = server.accept().unwrap();
            let _ = connection.read(&mut [0; 1_024]);
            let _ = connection.write_all(bytes);
        });
        let (connection, ping) =
            (Connection::new(|_| Socket::new(socket)), Request::plain(["PING"], Duration::MAX));
        block_on(connection.send(&ping, ping.limit(), false)).unwrap().unwrap_err().kind
    }

    #[test]
    fn a_truncated_answer_has_an_unknown_outcome_and_garbage_is_not_understood() {
        assert_eq!(answered_by(b"$100\r\nabc"), FailureKind::Unknown);
        assert_eq!(answered_by(b":17"), FailureKind::Unknown);
        assert_eq!(answered_by(b""), FailureKind::Unknown);
        assert_eq!(answered_by(b"<html>\r\n"), FailureKind::NotUnderstood);
    }

    #[test]
    fn the_keeper_reads_for_a_runtime_that_ends() {
        let ((_server, socket), ending) = (connected(), ending_runtime());
        let connection = Connection::new(|_| Socket::new(socket));
        let (_entered, ping) = (ending.enter(), Request::plain(["PING"], Duration::MAX));
        assert!(connection.send(&ping, ping.limit(), false).now_or_never().is_none());
        let readers = Vec::from_iter(connection.queue.lock().readers.iter().map(|reader| reader.runtime));
        assert_eq!(readers, [Keeper::current().runtime().unwrap().id()]);
    }

    /// The process may exit before the keeper runs again.
    #[test]
    fn a_request_from_a_runtime_that_ends_is_written_at_once() {
        let ((_server, socket), ending) = (connected(), ending_runtime());
        let connection = Connection::new(|_| Socket::new(socket));
        let (_entered, ping) = (ending.enter(), Request::plain(["PING"], Duration::MAX));
        for _ in 0..BATCH {
            assert!(connection.send(&ping, ping.limit(), false).now_or_never().is_none());
            assert!(connection.queue.lock().unwritten.is_empty());
        }
    }

    /// Lets the test act while the keeper is between its write and the end of its look.
    struct Pausing(Socket, std::sync::mpsc::Receiver<Arc<std::sync::Barrier>>);

    impl Stream for Pausing {
        fn write(&mut self, commands: Vec<u8>) -> std::io::Result<bool> {
            self.0.write(commands)
        }

        fn read(&mut self, expected: usize, replies: &mut Vec<redis::Value>) -> redis::RedisResult<()> {
            if let Ok(pause) = self.1.try_recv() {
                pause.wait();
                pause.wait();
            }
            self.0.read(expected, replies)
        }

        fn socket(&self) -> Option<&TcpStream> {
            self.0.socket()
        }
    }

    #[test]
    fn a_request_from_a_blocked_runtime_is_written_if_it_comes_during_the_keepers_look() {
        Keeper::current().runtime().unwrap();
        let (server, socket) = connected();
        let ((mut peer, _), (pause_next, pauses)) = (server.accept().unwrap(), std::sync::mpsc::channel());
        peer.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        let connection = Connection::new(|_| Pausing(Socket::new(socket), pauses));
        let blocked = runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let (_entered, ping) = (blocked.enter(), Request::plain(["PING"], Duration::from_secs(60)));
        let send = || assert!(connection.send(&ping, ping.limit(), false).now_or_never().is_none());
        let mut receive = || peer.read_exact(&mut [0; b"*1\r\n$4\r\nPING\r\n".len()]);
        send();
        receive().unwrap();
        let next_look = || connection.queue.lock().watch.as_ref().map(|(alarm, _)| alarm.at());
        let is_far = |at: &Option<Instant>| *at > Some(Instant::now() + Duration::from_secs(1));
        lockfence_testkit::wait_until("the keeper listens", Duration::from_secs(30), next_look, is_far);
        let pause = Arc::new(std::sync::Barrier::new(2));
        pause_next.send(pause.clone()).unwrap();
        send();
        pause.wait();
        send();
        pause.wait();
        receive().unwrap();
        receive().expect("the third request");
    }
}
