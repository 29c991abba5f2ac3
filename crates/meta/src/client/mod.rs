//! Metadata service clients: shared routing and retry logic over an in-process or gRPC transport.

mod batch;
mod bucket;
mod calls;
mod extensions;
mod hints;
mod pages;
mod pending;
mod retry;
mod root;
mod route;
mod search;
mod successor;
mod usage;
mod views;
mod work;

pub mod documents;
pub mod in_process;
pub mod remote;

pub use in_process::InProcess;
pub use remote::Remote;
pub use remote::call_replica;
pub use retry::{Client, ClientSettings, Transport};
