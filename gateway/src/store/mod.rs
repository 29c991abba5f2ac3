//! Objects, and the rules that apply to them, whoever reads or writes them.

pub mod class;
pub mod identity;
pub mod kms;
pub(crate) mod object_io;
pub(crate) mod qos;
pub mod quota;
pub mod remotes;
pub mod subject;
