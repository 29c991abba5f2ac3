//! The object that names a bucket's volume and the epoch of its server.

use anyhow::{Context as _, Result, ensure};
use enfilade_remote::RemoteError;
use serde::{Deserialize, Serialize};

use super::{Cluster, header, headers};
use crate::config::FORMAT;

const MARKER: &str = ".enfilade/volume";
const MARKER_HEADER: &str = "x-amz-meta-enfilade-marker";

/// The volume of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    format: u32,
    /// The volume's id.
    pub volume: u64,
    /// The epoch of its present server.
    pub epoch: u32,
    /// Whether the volume was detached or given up, so that a new one may take the bucket.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
    /// Whether it was written at another site.
    #[serde(skip)]
    pub is_replica: bool,
    /// `None` if only a catalog names the volume.
    #[serde(skip)]
    etag: Option<String>,
}

impl Cluster {
    /// Reads the marker from its metadata. If it is lost, the newest catalog stands in for it.
    pub fn marker(&self) -> Result<Option<Marker>> {
        let found = match self.bucket.head(MARKER, None) {
            Err(RemoteError::NotFound(_)) => return self.marker_of_catalog(),
            other => other?,
        };
        let marker = serde_json::from_str(header(&found, MARKER_HEADER).unwrap_or_default());
        let marker: Marker = marker.with_context(|| format!("cannot read the object {MARKER}"))?;
        ensure!(
            marker.format == FORMAT,
            "{MARKER} is from a newer release: upgrade enfilade"
        );
        let etag = Some(header(&found, "etag").unwrap_or_default().to_owned());
        // A bucket that was released for a failback gets the catalogs of a later writer.
        if marker.ended
            && self.catalog_epoch()? > marker.epoch
            && let Some(later) = self
                .marker_of_catalog()?
                .filter(|it| it.epoch > marker.epoch)
        {
            return Ok(Some(Marker { etag, ..later }));
        }
        let is_replica = found.contains_key(crate::sites::REPLICA);
        Ok(Some(Marker {
            is_replica,
            etag,
            ..marker
        }))
    }

    /// The highest epoch that has written a catalog. At a replica, the marker may be older.
    pub fn catalog_epoch(&self) -> Result<u32> {
        let all = self.catalogs()?.into_iter();
        let epochs = all.filter_map(|listed| listed.name.split_once('-')?.0.parse().ok());
        Ok(epochs.max().unwrap_or(0))
    }

    fn marker_of_catalog(&self) -> Result<Option<Marker>> {
        let mut all = self.catalogs()?.into_iter().rev();
        let Some(newest) = all.find(|listed| listed.is_complete()) else {
            return Ok(None);
        };
        let manifest = self.open_catalog(newest)?.manifest;
        Ok(Some(Marker {
            format: FORMAT,
            volume: manifest.volume,
            epoch: manifest.epoch,
            ended: false,
            is_replica: manifest.site.is_some(),
            etag: None,
        }))
    }

    /// Names this volume in the marker, unless that has changed since it was `former`.
    pub fn write_marker(&self, epoch: u32, former: Option<&Marker>) -> Result<()> {
        let marker = Marker {
            format: FORMAT,
            volume: self.volume,
            epoch,
            ended: false,
            is_replica: false,
            etag: former.and_then(|former| former.etag.clone()),
        };
        match former == Some(&marker) && marker.etag.is_some() {
            true => Ok(()),
            false => self.store_marker(&marker),
        }
    }

    /// Records that the volume of a marker no longer needs the bucket.
    pub fn end_volume(&self, marker: &Marker) -> Result<()> {
        self.store_marker(&Marker {
            ended: true,
            ..marker.clone()
        })
    }

    fn store_marker(&self, marker: &Marker) -> Result<()> {
        let text = serde_json::to_string(marker)?;
        let condition = match &marker.etag {
            Some(etag) => ("if-match", etag.clone()),
            None => ("if-none-match", "*".to_owned()),
        };
        let headers = headers([condition, (MARKER_HEADER, text.clone())])?;
        self.put(MARKER, &headers, &text.into())
    }
}
