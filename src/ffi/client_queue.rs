//! Three functions that Valkey 9 exports but that are not part of its module API. See [`crate::compat::stalled_pipeline`].

use std::ffi::{CStr, c_void};
use std::mem::transmute;

type Lookup = unsafe extern "C" fn(id: u64) -> *mut c_void;
type ForClient = unsafe extern "C" fn(client: *mut c_void);

/// The server's list of clients whose input it reads again before it sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientQueue {
    lookup: Lookup,
    wait_for_io: ForClient,
    push: ForClient,
}

impl ClientQueue {
    /// `None` if this build of the server does not export the functions.
    ///
    /// # Safety
    /// The server must be Valkey 9.0 or 9.1: other versions may declare the functions differently.
    pub(crate) unsafe fn find() -> Option<Self> {
        // SAFETY: these versions declare the functions with these types.
        unsafe {
            Some(Self {
                lookup: transmute::<*mut c_void, Lookup>(symbol(c"lookupClientByID")?),
                wait_for_io: transmute::<*mut c_void, ForClient>(symbol(c"waitForClientIO")?),
                push: transmute::<*mut c_void, ForClient>(symbol(c"queueClientForReprocessing")?),
            })
        }
    }

    /// Does nothing if the client has disconnected. The server skips a client that is blocked when its turn comes.
    pub(crate) fn push(self, client_id: u64) {
        // SAFETY: this is the server's thread, and the client is only passed back to the server. An I/O thread must not read for
        // a client in the list: the first call ends a read that has begun, and the server begins none afterwards.
        unsafe {
            let client = (self.lookup)(client_id);
            if !client.is_null() {
                (self.wait_for_io)(client);
                (self.push)(client);
            }
        }
    }
}

pub(super) fn symbol(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: the name ends with a zero.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    (!address.is_null()).then_some(address)
}
