//! The cluster keyring and named KMS keys.

use enfilade_crypto::KeyId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::states::KeyState;

/// The master keys of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct KeyringStatus {
    /// The key that encrypts new data.
    #[schema(value_type = Option<String>)]
    pub active: Option<KeyId>,
    /// The number of enclosures that must hold a key before it is used.
    pub required_holders: usize,
    /// Whether a new key was requested and is not active yet.
    pub rotating: bool,
    /// All keys, oldest first.
    pub keys: Vec<KeyStatus>,
    /// Conditions that need attention.
    pub warnings: Vec<String>,
}

/// A master key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyStatus {
    #[schema(value_type = String)]
    pub id: KeyId,
    /// 1 for the first key; each rotation adds 1.
    pub generation: u32,
    pub state: KeyState,
    /// The enclosure that generated it; unknown if it was recovered from a file.
    pub creator: Option<u32>,
    /// Running enclosures that store it.
    pub holders: Vec<u32>,
    /// Whether the process that responded holds it.
    pub held_here: bool,
    /// Whether it was exported to a file, or imported from one.
    pub exported: bool,
    /// Whether it is lost, and an operator has given it up.
    pub abandoned: bool,
}

impl KeyStatus {
    /// Whether no running process is known to have it.
    pub(crate) fn is_missing(&self) -> bool {
        self.holders.is_empty() && !self.held_here
    }
}

/// The body of `POST keyring/export`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ExportRequest {
    /// The keys count as exported only after `POST keyring/exported`, once they are stored.
    #[serde(default)]
    pub confirm_later: bool,
}

/// Some master keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyList {
    #[schema(value_type = Vec<String>)]
    pub keys: Vec<KeyId>,
}

/// A named key for SSE-KMS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KmsKey {
    pub name: String,
}
