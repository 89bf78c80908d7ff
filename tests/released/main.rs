//! What released versions stored and offered still works.
