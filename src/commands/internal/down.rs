//! `LF.DOWN`: internal. A server that [steps aside](crate::replicas::step_aside) runs it in place of `PING`.

use crate::commands::entry;
use crate::ffi::{Arg, Call, Command, Keys};
use crate::reply::Failure;

/// Sentinel counts this error as no reply, but a replica accepts its first words and goes on to `PSYNC`.
const ERROR: &str =
    "ERR operation not permitted: this server has lost fenced writes in a crash, and waits for a failover";

pub(super) const COMMAND: Command = Command {
    name: c"lf.down",
    entry: entry!(run),
    // `no-auth` and `Keys::Database` exempt it from ACLs, which would replace its error.
    flags: c"no-auth fast",
    arity: -1,
    keys: Keys::Database,
    args: &[Arg::text(c"ignored").any_number()],
    summary: c"Internal: only replies with an error.",
    complexity: c"O(1)",
    categories: "fast",
};

fn run(_: &Call<'_>) -> Result<(), Failure> {
    Err(Failure::Line(ERROR.to_owned()))
}
