//! Metadata service clients: shared routing and retry logic over an in-process or gRPC transport.

mod bucket;
mod calls;
mod extensions;
mod pages;
mod pending;
mod retry;
mod route;
mod work;

pub mod documents;
pub mod in_process;
pub mod remote;

pub use in_process::InProcess;
pub use remote::Remote;
pub(crate) use remote::call_replica;
pub use retry::{Client, ClientSettings, Transport};
