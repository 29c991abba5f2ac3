//! The types that the admin API passes on. Their field names are a stable interface.

pub mod extents;
pub mod recovery;
