//! Writes the map of version ids.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::import::{VersionMap, VersionMapRequest};

/// Writes one line of JSON for each version, and returns their number. In JSON, a key such as `007`
/// stays text. The file gets its name only when it is complete.
pub(super) async fn write(client: &AdminClient, buckets: &[String], path: &Path) -> Result<u64> {
    let partial = path.with_added_extension("partial");
    let written = async {
        let (mut file, mut count) = (BufWriter::new(File::create(&partial)?), 0);
        for bucket in buckets {
            let route = format!("imports/{bucket}/versions");
            let mut request = VersionMapRequest::default();
            loop {
                let page: VersionMap = client.post(&route, &request).await?;
                for version in &page.versions {
                    serde_json::to_writer(&mut file, version)?;
                    file.write_all(b"\n")?;
                    count += 1;
                }
                request.after = page.next;
                if request.after.is_none() {
                    break;
                }
            }
        }
        file.into_inner()?.sync_all()?;
        std::fs::rename(&partial, path)?;
        anyhow::Ok(count)
    };
    written.await.with_context(|| {
        let path = path.display();
        format!("cannot write the map of version ids to {path}; repeat that with --map-only")
    })
}
