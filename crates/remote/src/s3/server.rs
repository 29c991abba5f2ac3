//! Requests to the server of a bucket.

use super::S3Client;
use super::listing::malformed;
use super::request::Request;
use crate::RemoteError;
use crate::RemoteFailure;

impl S3Client {
    /// The names of all buckets that the credentials see on the client's explicit endpoint.
    pub async fn buckets(&self) -> Result<Vec<String>, RemoteFailure> {
        let request = Request::server(self, "list the buckets of", "");
        let text = "cannot list the buckets: give their server with --endpoint";
        let request = request.ok_or_else(|| RemoteError::Rejected(text.to_owned()))?;
        let (_, root) = request.xml(&["ListAllMyBucketsResult"]).await?;
        // No page size was requested. Taking a page for the whole would leave buckets behind.
        if root
            .get("ContinuationToken")
            .is_some_and(|it| !it.is_empty())
        {
            return Err(malformed("end of the list of buckets").into());
        }
        let buckets = root.all("Buckets").flat_map(|all| all.all("Bucket"));
        let name = |name: Option<&str>| Ok(name.ok_or_else(|| malformed("Name"))?.to_owned());
        buckets.map(|bucket| name(bucket.get("Name"))).collect()
    }

    /// The JSON in which MinIO's admin API gives the bucket's quota; `None` without an explicit
    /// endpoint.
    pub async fn minio_quota(&self) -> Result<Option<bytes::Bytes>, RemoteFailure> {
        let path = "minio/admin/v3/get-bucket-quota";
        let Some(request) = Request::server(self, "read a quota of", path) else {
            return Ok(None);
        };
        let request = request.query("bucket", self.bucket.as_str());
        request.document().await.map(Some)
    }
}
