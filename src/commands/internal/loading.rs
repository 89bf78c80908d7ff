//! `LF.LOADING`: internal. A server that [steps aside](crate::replicas::step_aside) runs it in place of a command that could touch data.

use crate::commands::entry;
use crate::ffi::{Arg, Call, Command, Keys};
use crate::reply::Failure;

/// On this error, a replica keeps its data and tries again, as do most drivers.
const ERROR: &str =
    "LOADING this server has lost fenced writes in a crash, and waits for a replica to replace it";

pub(super) const COMMAND: Command = Command {
    name: c"lf.loading",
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
