//! The marker, which tells a tier from an empty mount point or a recreated bucket.

use serde::{Deserialize, Serialize};

/// The name of the marker, at the root of a tier.
pub const MARKER: &str = "enfilade-tier.json";

/// The name of the object beside it that shows how far the tier's owner has come.
pub const PROGRESS: &str = "enfilade-progress.json";

const FORMAT: u32 = 1;

/// The identity and the owner of a tier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marker {
    /// The random identity of the place. It survives a change of owner.
    pub tier: u64,
    /// The id and incarnation of the only cluster that may write and delete.
    pub owner: String,
}

/// The identity is text, because many JSON tools round large numbers.
#[derive(Serialize, Deserialize)]
struct StoredMarker {
    format: u32,
    #[serde(default)]
    tier: String,
    #[serde(default)]
    owner: String,
}

impl Marker {
    pub(super) fn encode(&self) -> Vec<u8> {
        let stored = StoredMarker {
            format: FORMAT,
            tier: format!("{:016x}", self.tier),
            owner: self.owner.clone(),
        };
        let mut json = serde_json::to_vec(&stored).expect("strings and numbers serialize");
        json.push(b'\n');
        json
    }

    pub(super) fn decode(json: &[u8]) -> Result<Self, String> {
        let corrupt = || format!("the marker {MARKER} is corrupt");
        let stored: StoredMarker = serde_json::from_slice(json).map_err(|_| corrupt())?;
        if stored.format != FORMAT {
            let format = stored.format;
            return Err(format!(
                "the marker {MARKER} has format {format}; upgrade Enfilade to read it"
            ));
        }
        if stored.owner.is_empty() || stored.owner.contains(char::is_control) {
            return Err(corrupt());
        }
        Ok(Self {
            tier: u64::from_str_radix(&stored.tier, 16).map_err(|_| corrupt())?,
            owner: stored.owner,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_pinned_and_a_newer_one_is_refused() {
        let golden = b"{\"format\":1,\"tier\":\"00000000000000ff\",\"owner\":\"a-1\"}\n";
        let marker = Marker {
            tier: 255,
            owner: "a-1".to_owned(),
        };
        assert_eq!(marker.encode(), golden);
        assert_eq!(Marker::decode(golden), Ok(marker));
        let newer = Marker::decode(br#"{"format":2}"#).unwrap_err();
        assert!(newer.contains("upgrade"), "{newer}");
        assert!(Marker::decode(br#"{"format":1}"#).is_err());
    }
}
