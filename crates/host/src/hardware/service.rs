//! The protocol between an unprivileged node and `enfilade drive watch`, which runs as root: one
//! request and one response in JSON for each connection.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use enfilade_placement::DriveId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::DeviceHealth;

/// The socket, which only root and the node's user may use.
pub const SOCKET: &str = "/run/enfilade-drives/socket";

/// The time for a whole exchange.
pub const TIMEOUT: Duration = Duration::from_secs(5);

const MESSAGE_MAX: u64 = 1 << 20;

/// A request of the node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// The last health logs.
    Health,
    /// Switches the LED of a bay, and yields no logs.
    Locate { bay: String, on: bool },
    /// Another enclosure serves this drive now. Releases it, unless it is mounted here.
    Moved(DriveId),
}

/// Health logs by the device number of the file system, or an error.
pub type Response = Result<BTreeMap<u64, DeviceHealth>, String>;

/// Sends a request to the service.
///
/// # Errors
/// When the service does not run, or fails.
pub async fn ask(request: &Request) -> Result<BTreeMap<u64, DeviceHealth>> {
    let exchange = async {
        let mut stream = UnixStream::connect(SOCKET).await?;
        send(&mut stream, request).await?;
        receive::<Response>(&mut stream).await
    };
    let response = tokio::time::timeout(TIMEOUT, exchange).await;
    let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let advice = "the drive service does not respond; run `systemctl start enfilade-drives`";
    response.context(advice)?.map_err(|error| anyhow!(error))
}

/// Writes the only message of this direction.
///
/// # Errors
/// When the connection fails.
pub async fn send(stream: &mut UnixStream, message: &(impl Serialize + Sync)) -> Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    Ok(stream.shutdown().await?)
}

/// Reads the only message of the other direction.
///
/// # Errors
/// When the connection fails, or the message is malformed.
pub async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> Result<T> {
    let mut bytes = Vec::new();
    stream.take(MESSAGE_MAX).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}
