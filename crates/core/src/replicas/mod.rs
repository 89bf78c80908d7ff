//! `lockfence.replica-wait-ms`: a primary holds a reply until each replica that could replace it has the change.
//!
//! A primary is not told that it has been replaced. It only sees that the promoted replica stops acknowledging.
//!
//! [`Replicas`] decides which replicas must acknowledge, [`HeldReplies`] tracks the replies that wait for them,
//! and [`Window`] keeps deferred writes from getting too far ahead of them.

mod counted;
mod held;
mod window;

pub use counted::{Address, Link, Node, Pause, Replicas, Report, Standing};
pub use held::HeldReplies;
pub use window::Window;
