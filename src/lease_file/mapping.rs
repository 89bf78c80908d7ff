//! Maps the lease file into memory. A store reaches the kernel's cache without a system call, and outlives the
//! process.
//!
//! A store raises SIGBUS if the file was truncated, or its disk is broken, or is full and copies on write. The handler then
//! *detaches* the file: it puts plain memory in its place, so that the server goes on.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Once;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU64, AtomicUsize};
use std::{io, mem, ptr, slice};

/// Addresses are reserved for a file of this size, so that it can grow in place. Those beyond its end stay inaccessible,
/// because a tool that scans the memory would get SIGBUS there.
const MAX_BYTES: usize = 1 << 30;
const READ_WRITE: c_int = libc::PROT_READ | libc::PROT_WRITE;

// The handlers need these. They describe the mapping that is guarded, and `LEN` is 0 if there is none.
static START: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
static LEN: AtomicUsize = AtomicUsize::new(0);
static IS_DETACHED: AtomicBool = AtomicBool::new(false);
static SERVERS_HANDLER: AtomicUsize = AtomicUsize::new(libc::SIG_DFL);
static SERVERS_FLAGS: AtomicI32 = AtomicI32::new(0);

#[derive(Debug)]
pub(super) struct Mapping {
    start: *mut c_void,
    len: usize,
}

impl Mapping {
    /// Maps none of the file yet.
    pub(super) fn new(file: &File) -> io::Result<Self> {
        // SAFETY: the kernel chooses free addresses.
        let start = unsafe {
            libc::mmap(ptr::null_mut(), MAX_BYTES, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        if start == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(Self { start, len: 0 }) }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Makes this the mapping that the handlers detach. This must precede its first load or store.
    pub(super) fn guard(&self) {
        LEN.store(0, SeqCst);
        START.store(self.start, SeqCst);
        LEN.store(self.len, SeqCst);
        IS_DETACHED.store(false, SeqCst);
        static DETACH_IN_CHILDREN: Once = Once::new();
        // SAFETY: `detach` makes only a system call, and the module is never unloaded.
        DETACH_IN_CHILDREN.call_once(|| _ = unsafe { libc::pthread_atfork(None, None, Some(detach)) });
        self.catch_faults();
    }

    fn is_guarded(&self) -> bool {
        START.load(SeqCst) == self.start
    }

    /// Maps `bytes` more, which the file must already have. They must be whole pages.
    pub(super) fn extend(&mut self, bytes: usize) -> io::Result<()> {
        if self.len + bytes > MAX_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let added = self.start.wrapping_byte_add(self.len);
        // SAFETY: these addresses are reserved.
        if unsafe { libc::mprotect(added, bytes, READ_WRITE) } != 0 {
            return Err(io::Error::last_os_error());
        }
        self.len += bytes;
        if self.is_guarded() {
            LEN.store(self.len, SeqCst);
        }
        // SAFETY: advice changes no data. On kernels that know it, it saves a fault for each page.
        unsafe { libc::madvise(added, bytes, libc::MADV_POPULATE_WRITE) };
        Ok(())
    }

    const fn words(&self) -> &[AtomicU64] {
        // SAFETY: that many bytes are mapped while `self` lives, and a page is aligned.
        unsafe { slice::from_raw_parts(self.start.cast(), self.len / 8) }
    }

    /// Stores the words in order, beginning at the word `at`.
    pub(super) fn store(&self, at: usize, words: impl IntoIterator<Item = u64>) {
        for (to, word) in self.words().get(at..).unwrap_or_default().iter().zip(words) {
            to.store(word.to_le(), Release);
        }
    }

    pub(super) fn load(&self, at: usize) -> u64 {
        self.words().get(at).map_or(0, |word| u64::from_le(word.load(Relaxed)))
    }

    pub(super) fn is_detached(&self) -> bool {
        self.is_guarded() && IS_DETACHED.load(SeqCst)
    }

    /// Installs the handler of SIGBUS in front of the server's.
    pub(super) fn catch_faults(&self) {
        let ours = on_fault as *const () as usize;
        let before = set_handler(ours, libc::SA_SIGINFO);
        if before.sa_sigaction != ours {
            SERVERS_HANDLER.store(before.sa_sigaction, SeqCst);
            SERVERS_FLAGS.store(before.sa_flags, SeqCst);
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if self.is_guarded() {
            LEN.store(0, SeqCst);
            START.store(ptr::null_mut(), SeqCst);
        }
        // SAFETY: `new` mapped these addresses, and no reference to them is left.
        unsafe { libc::munmap(self.start, MAX_BYTES) };
    }
}

/// Returns the previous action. Safe in a signal handler.
fn set_handler(handler: libc::sighandler_t, flags: c_int) -> libc::sigaction {
    // SAFETY: zeros are a valid action. The handler is `on_fault`, or one that was installed with these flags before.
    unsafe {
        let (mut action, mut before): (libc::sigaction, libc::sigaction) = mem::zeroed();
        (action.sa_sigaction, action.sa_flags) = (handler, flags);
        libc::sigaction(libc::SIGBUS, &raw const action, &raw mut before);
        before
    }
}

/// Safe in a signal handler, and in a child after a fork.
extern "C" fn detach() {
    let (start, len) = (START.load(SeqCst), LEN.load(SeqCst));
    let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: the addresses are the file's, and zeros are valid words.
    if len > 0 && unsafe { libc::mmap(start, len, READ_WRITE, flags, -1, 0) } != libc::MAP_FAILED {
        IS_DETACHED.store(true, SeqCst);
    }
}

/// The faulting instruction runs again afterwards. For any fault that is not ours, the server's own handler is then in place.
unsafe extern "C" fn on_fault(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes the structure. Its address is meaningless, but readable, if a process sent the signal.
    let (is_sent, address) = unsafe { ((*info).si_code <= 0, (*info).si_addr().addr()) };
    let is_in_file = address.wrapping_sub(START.load(SeqCst).addr()) < LEN.load(SeqCst);
    // A fault in memory that is already detached would repeat for ever.
    if !is_sent && is_in_file && !IS_DETACHED.load(SeqCst) {
        detach();
        if IS_DETACHED.load(SeqCst) {
            return;
        }
    }
    set_handler(SERVERS_HANDLER.load(SeqCst), SERVERS_FLAGS.load(SeqCst));
    if is_sent {
        // SAFETY: a system call without pointers. The signal is delivered when this handler returns.
        unsafe { libc::raise(signal) };
    }
}
