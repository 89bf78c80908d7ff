//! Three functions that Valkey 9.1 exports but that are not part of its module API. See [`crate::compat::cross_slot`].

use std::ffi::c_void;
use std::mem::transmute;

use once_cell::sync::OnceCell;

use super::Ctx;
use super::client_queue::symbol;

type Take = unsafe extern "C" fn() -> *mut c_void;
type ForClient = unsafe extern "C" fn(client: *mut c_void);

/// The server's stack of clients on which it runs the commands of modules and scripts.
struct ClientPool {
    take: Take,
    forget_command: ForClient,
    put_back: ForClient,
}

static POOL: OnceCell<ClientPool> = OnceCell::new();

/// Makes each command that the module runs begin on a clean client. `None` if this build does not export the functions.
///
/// # Safety
/// The server must be Valkey 9.1: other versions may declare the functions differently.
pub(crate) unsafe fn clean_pooled_clients() -> Option<()> {
    // SAFETY: this version declares the functions with these types.
    let pool = unsafe {
        ClientPool {
            take: transmute::<*mut c_void, Take>(symbol(c"moduleAllocTempClient")?),
            forget_command: transmute::<*mut c_void, ForClient>(symbol(c"unprepareCommand")?),
            put_back: transmute::<*mut c_void, ForClient>(symbol(c"moduleReleaseTempClient")?),
        }
    };
    POOL.set(pool).ok()
}

impl Ctx {
    /// Cleans the client that the next command will get, if [`clean_pooled_clients`] was called.
    #[inline]
    pub(super) fn clean_next_client(self) {
        let Some(pool) = POOL.get() else { return };
        // SAFETY: a context cannot leave the server's thread. The client is never null, and is only passed back to the server.
        unsafe {
            let client = (pool.take)();
            (pool.forget_command)(client);
            (pool.put_back)(client);
        }
    }
}
