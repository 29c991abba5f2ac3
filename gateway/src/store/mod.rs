//! Objects, and the rules that apply to them, whoever reads or writes them.

pub mod class;
pub(crate) mod config;
pub(crate) mod event;
pub mod identity;
pub mod kms;
pub(crate) mod object_io;
pub(crate) mod owner;
pub(crate) mod qos;
pub mod quota;
pub mod remotes;
pub(crate) mod replication;
pub(crate) mod rules;
pub mod subject;
pub(crate) mod targets;
pub(crate) mod text;
pub(crate) mod tier;
pub(crate) mod tolerance;
