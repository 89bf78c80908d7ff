//! The one file that the module maps into memory. A store reaches the kernel's cache without a system call, and outlives the
//! process.
//!
//! A store raises SIGBUS if the file was truncated, or its disk is broken, or is full and copies on write. The handler then
//! *detaches* the file: it puts plain memory in its place, so that the server goes on.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::Ordering::{Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU64, AtomicUsize};
use std::{io, mem, ptr, slice};

/// Addresses are reserved for a file of this size, so that it can grow in place. Those beyond its end stay inaccessible,
/// because a tool that scans the memory would get SIGBUS there.
const MAX_BYTES: usize = 1 << 30;
const READ_WRITE: c_int = libc::PROT_READ | libc::PROT_WRITE;

// The handlers need these, so they are not fields. `START` is null, and `LEN` is 0, unless a `Mapping` exists.
static START: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
static LEN: AtomicUsize = AtomicUsize::new(0);
static IS_DETACHED: AtomicBool = AtomicBool::new(false);
static SERVERS_HANDLER: AtomicUsize = AtomicUsize::new(libc::SIG_DFL);
static SERVERS_FLAGS: AtomicI32 = AtomicI32::new(0);

#[derive(Debug)]
pub(super) struct Mapping(File);

impl Mapping {
    /// Opens or creates the file, which keeps its contents until the first append. `WouldBlock` if another process has it.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if !START.load(SeqCst).is_null() {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
        // Not `flock`: a saving child would inherit that lock, and can outlive its server.
        // SAFETY: the descriptor is open.
        if unsafe { libc::lockf(file.as_raw_fd(), libc::F_TLOCK, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the kernel chooses free addresses.
        let start = unsafe {
            libc::mmap(ptr::null_mut(), MAX_BYTES, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        START.store(start, SeqCst);
        IS_DETACHED.store(false, SeqCst);
        static DETACH_IN_CHILDREN: Once = Once::new();
        // SAFETY: `detach` makes only a system call, and the module is never unloaded.
        DETACH_IN_CHILDREN.call_once(|| _ = unsafe { libc::pthread_atfork(None, None, Some(detach)) });
        let mapping = Self(file);
        mapping.catch_faults();
        Ok(mapping)
    }

    /// Writes real bytes, not a hole, so that most file systems report a full disk here. `bytes` must be whole pages.
    pub(super) fn append_zeros(&self, bytes: usize) -> io::Result<()> {
        let (len, mut limit) = (LEN.load(SeqCst), libc::rlimit { rlim_cur: 0, rlim_max: 0 });
        // SAFETY: the kernel fills the structure.
        unsafe { libc::getrlimit(libc::RLIMIT_FSIZE, &raw mut limit) };
        if len == 0 {
            self.0.set_len(0)?;
        }
        // A write beyond the limit would kill the process.
        if self.is_detached() || (len + bytes) as u64 > limit.rlim_cur.min(MAX_BYTES as u64) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write_all_at(&vec![0; bytes], len as u64)?;
        let added = START.load(SeqCst).wrapping_byte_add(len);
        // SAFETY: these addresses are reserved, and the file now has bytes for them.
        if unsafe { libc::mprotect(added, bytes, READ_WRITE) } != 0 {
            return Err(io::Error::last_os_error());
        }
        LEN.store(len + bytes, SeqCst);
        // SAFETY: advice changes no data. On kernels that know it, it saves a fault for each page.
        unsafe { libc::madvise(added, bytes, libc::MADV_POPULATE_WRITE) };
        Ok(())
    }

    /// Stores the words in order, beginning at the word `at`.
    pub(super) fn store(&self, at: usize, words: impl IntoIterator<Item = u64>) {
        // SAFETY: that many bytes are mapped while `self` lives, and a page is aligned.
        let all: &[AtomicU64] =
            unsafe { slice::from_raw_parts(START.load(SeqCst).cast(), LEN.load(SeqCst) / 8) };
        for (to, word) in all.get(at..).unwrap_or_default().iter().zip(words) {
            to.store(word.to_le(), Release);
        }
    }

    pub(super) fn is_detached(&self) -> bool {
        IS_DETACHED.load(SeqCst)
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
        LEN.store(0, SeqCst);
        // SAFETY: `open` mapped these addresses, and no reference to them is left.
        unsafe { libc::munmap(START.swap(ptr::null_mut(), SeqCst), MAX_BYTES) };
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
    // SAFETY: the addresses are the file's, and nothing reads them.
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
