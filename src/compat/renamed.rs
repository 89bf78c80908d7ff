//! The server's commands that the module runs itself, and what happens if `rename-command` has taken one away. That can
//! change only with a restart.

use crate::ffi::{Ctx, Level, log};
use crate::state;

/// A command, and the effect of its absence.
const EFFECTS: [(&str, &str); 5] = [
    ("SET", "FENCE.WRITE is refused; FENCE.CALL can run SET by its new name"),
    ("EVAL", "FENCE.CALL runs commands of other modules only in MULTI, and the libraries' transactions fail"),
    ("COMMAND", "FENCE.CALL is slower, needs EVAL, and in a cluster does not check the slots of MSETEX"),
    ("EXISTS", "while a slot moves key by key, fenced writes in MULTI can apply in part"),
    ("CONFIG", "the module assumes I/O threads, and on version 7.2 CLIENT UNBLOCK does not end a wait"),
];

/// Warns about missing commands at module load. [`super::slot_export`] checks for `CLIENT` itself, when it needs that command.
pub(crate) fn check(ctx: Ctx) {
    let warn = |command: &str, effect: &str| {
        log(Level::Warning, &format!("this server has renamed or disabled {command}, so {effect}"));
    };
    for (command, effect) in EFFECTS {
        if !ctx.has_command(command) {
            warn(command, effect);
        }
    }
    let delete = [c"UNLINK", c"DEL"].into_iter().find(|name| ctx.has_command(&name.to_string_lossy()));
    if delete.is_none() {
        warn("UNLINK and DEL", "free locks stay in memory");
    }
    let has_set = ctx.has_command("SET");
    state::with(|state| state.server_commands = state::ServerCommands { delete, has_set });
}
