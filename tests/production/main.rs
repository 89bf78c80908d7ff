//! The module on servers as operators configure them.
