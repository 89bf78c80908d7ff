//! `lockfence.replica-wait-ms`: a primary holds a reply until each replica that could replace it has the change.
//!
//! A replaced primary does not know that it was replaced, but its successor has stopped acknowledging. So the rule is about
//! replicas that leave: [`Replicas`] says which replicas count, and [`HeldReplies`] which replies they have confirmed.
//! [`Window`] keeps deferred writes from outrunning them.

mod counted;
mod held;
mod window;

pub use counted::{Address, Link, Node, Pause, Replicas, Report, Standing};
pub use held::HeldReplies;
pub use window::Window;
