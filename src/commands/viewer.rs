//! Which locks a command without keys may show to its caller: those that `LOCK.INFO` would.

use super::info;
use crate::compat::acl_categories;
use crate::ffi::{Ctx, ServerStr, ServerString, User};
use crate::reply::Failure;

const UNKNOWN_USER: &str =
    "NOPERM the server does not show the key permissions of a user that a module has created";

/// The caller of the running command.
pub(super) struct Viewer<'c> {
    ctx: Ctx,
    /// `None` if another module runs the command without a user.
    user: Option<User<'c>>,
    info: ServerString,
}

impl<'c> Viewer<'c> {
    pub(super) fn of(ctx: &'c Ctx) -> Result<Self, Failure> {
        let known = |name: ServerString| ctx.user(name.get()).ok_or_else(|| UNKNOWN_USER.to_owned());
        let user = ctx.user_name().map(known).transpose()?;
        Ok(Self { ctx: *ctx, user, info: ctx.string(info::COMMAND.name.to_bytes()) })
    }

    pub(super) fn may_see(&self, db: u32, lock: ServerStr<'_>) -> bool {
        self.user.as_ref().is_none_or(|user| {
            user.may_run_in(db, &[self.info.get(), lock])
                && !acl_categories::refuses(self.ctx, user, &info::COMMAND, lock)
        })
    }
}
