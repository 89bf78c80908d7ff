//! The commands `LF.*`, which the module, replicas and the AOF use. Only `LF.RESUME` is for people.

mod handover;
mod incomplete;
mod log;
mod probe;
mod resume;
mod run;

pub(crate) use handover::run_handover;
pub(super) use probe::began_out_of_memory;
pub(super) use run::without_blocking;

use crate::ffi::Command;

pub(super) const COMMANDS: [&Command; 6] = [
    &incomplete::COMMAND,
    &probe::COMMAND,
    &resume::COMMAND,
    &run::COMMAND,
    &log::COMMAND,
    &handover::COMMAND,
];
