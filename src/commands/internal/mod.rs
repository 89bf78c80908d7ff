//! The commands `LF.*`, which the module, replicas and the AOF use. Only `LF.RESUME` is for people.

mod down;
mod handover;
mod incomplete;
mod loading;
mod log;
mod probe;
mod resume;
mod run;

pub(crate) use handover::run_handover;
pub(super) use probe::began_out_of_memory;
pub(super) use run::without_blocking;

use crate::ffi::Command;

pub(super) const COMMANDS: [&Command; 8] = [
    &down::COMMAND,
    &loading::COMMAND,
    &incomplete::COMMAND,
    &probe::COMMAND,
    &resume::COMMAND,
    &run::COMMAND,
    &log::COMMAND,
    &handover::COMMAND,
];
