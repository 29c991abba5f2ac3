//! The host facilities of processes and commands: configuration, credentials, files, the
//! security of connections, logs, and the observers of S3 requests.

pub mod activity;
pub mod audit;
pub mod credentials;
pub mod files;
pub mod hardware;
pub mod layout;
pub mod limits;
pub mod lock;
pub mod memory;
pub mod os;
pub mod parse;
pub mod plural;
mod queue;
pub mod run_file;
pub mod security;
pub mod settings;
pub mod shell;
pub mod signals;
pub mod telemetry;
pub mod transport;
pub mod version;
