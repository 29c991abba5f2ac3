//! The admin API: its server, client and JSON model, and the cluster status that it reports. The
//! commands that call it are in `enfilade_cli`.

pub mod api;
pub mod backups;
pub mod client;
mod console;
mod directory;
pub mod doctor;
pub mod events;
mod follower;
mod hardware;
mod health;
pub mod join;
pub mod keyring;
pub mod local;
pub mod model;
mod monitor;
pub mod process;
mod quotas;
mod ranking;
mod security;
pub mod server;
pub mod signature;
pub mod status;
mod traffic;
mod unreadable;
mod workers;

use async_trait::async_trait;

/// Controls the enclosure processes that this process supervises.
#[async_trait]
pub trait Enclosures: Send + Sync + 'static {
    /// Lists the supervised processes.
    fn processes(&self) -> Vec<model::Process>;

    /// Restarts an enclosure's process with the same ports and directory, and waits until it
    /// responds.
    async fn start(&self, id: u32) -> Result<model::EnclosureResponse, EnclosureError>;

    /// Stops an enclosure's process and waits for it to exit.
    async fn stop(
        &self,
        id: u32,
        how: model::StopEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError>;

    /// Adds an enclosure and waits until it has joined the cluster.
    async fn add(
        &self,
        new: model::AddEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError>;

    /// Permanently stops the process of a removed enclosure, if it is supervised here. Its
    /// directory is kept.
    async fn forget(&self, id: u32) -> Result<(), EnclosureError>;
}

/// The failure of an operation on an enclosure.
#[derive(Debug, thiserror::Error)]
pub enum EnclosureError {
    /// No enclosure has this id.
    #[error("enclosure {0} does not exist")]
    NotFound(u32),
    /// The enclosure's state does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// This process cannot perform the operation.
    #[error("{0}")]
    Unsupported(String),
    /// The operation was attempted and failed.
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
}

/// The implementation for a process that supervises no others.
pub struct NoEnclosures;

#[async_trait]
impl Enclosures for NoEnclosures {
    fn processes(&self) -> Vec<model::Process> {
        Vec::new()
    }

    async fn start(&self, _: u32) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(refused())
    }

    async fn stop(
        &self,
        _: u32,
        _: model::StopEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(refused())
    }

    async fn add(
        &self,
        _: model::AddEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(refused())
    }

    async fn forget(&self, _: u32) -> Result<(), EnclosureError> {
        Ok(())
    }
}

fn refused() -> EnclosureError {
    EnclosureError::Unsupported(
        "this process does not supervise enclosures: send the request to `enfilade up`".to_owned(),
    )
}
