//! Drives in the admin API: how they are, and giving one up.

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::root::{RootCommand, RootRefusal};
use enfilade_cluster::env::Env;
use enfilade_placement::{DriveId, RequestId};
use hyper::StatusCode;

/// Gives a drive up.
///
/// # Errors
/// Why not, with the status of the answer.
pub(crate) async fn replace(
    metadata: &dyn MetadataClient,
    old: DriveId,
    new: DriveId,
) -> Result<(), (StatusCode, String)> {
    let request = RequestId::new(Env::real().random.next_u128());
    let command = RootCommand::ReplaceDrive { old, new };
    match metadata.root(request, command).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(refusal @ RootRefusal::NotFound(_))) => {
            Err((StatusCode::NOT_FOUND, refusal.to_string()))
        }
        Ok(Err(refusal)) => Err((StatusCode::CONFLICT, refusal.to_string())),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
