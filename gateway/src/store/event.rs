//! An event as it is queued, and as a webhook receives it.

use std::net::IpAddr;

use bytes::Bytes;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::record::VersionKind;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::VersionSummary;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::store::owner::account_of;
use crate::store::text::{iso8601, version_text};
use crate::store::{Origin, Store};

/// The event of a lifecycle transition.
pub(crate) const TRANSITION: &str = "LifecycleTransition";

/// The most characters of a principal's ARN. With the other limits, a message fits in 4 KiB.
const PRINCIPAL_LEN_MAX: usize = 300;

/// The body of a message. It is stored, so a new field needs a default.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) name: String,
    pub(crate) time_ms: u64,
    bucket: String,
    owner: String,
    /// Whether versioning was ever enabled.
    versioned: bool,
    subscription: String,
    principal: String,
    address: Option<IpAddr>,
    /// The storage class or tier that the version was written or moved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    class: Option<String>,
    /// The request that caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request_id: Option<u64>,
}

impl Event {
    pub(crate) fn new(
        store: &Store,
        bucket: &Bucket,
        name: &str,
        subscription: &str,
        origin: Origin<'_>,
        class: Option<&str>,
    ) -> Self {
        let (principal, address, request_id) = match origin {
            Origin::Client(by) | Origin::Site(by) => (by.principal, by.address, by.request_id),
            Origin::Cluster => ("enfilade", None, None),
        };
        Self {
            name: name.to_owned(),
            time_ms: store.env.clock.wall_ms(),
            bucket: bucket.name.clone(),
            owner: account_of(bucket).to_owned(),
            versioned: bucket.versioning != Versioning::Off,
            subscription: subscription.to_owned(),
            principal: principal.chars().take(PRINCIPAL_LEN_MAX).collect(),
            address,
            class: class.map(str::to_owned),
            request_id,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self);
        json.expect("an event has only strings and numbers").into()
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    /// The JSON document in the structure of S3's event messages.
    pub(crate) fn document(
        &self,
        region: &str,
        key: &str,
        sequence: u64,
        version: &VersionSummary,
    ) -> Bytes {
        let key: String = form_urlencoded::byte_serialize(key.as_bytes()).collect();
        let mut object = json!({
            "key": key.replace("%2F", "/"),
            "sequencer": format!("{sequence:016X}"),
        });
        // Parsers require these fields in every event but a delete.
        if !self.name.contains(":Delete") || version.kind == VersionKind::Object && !version.removed
        {
            object["size"] = version.len.into();
            object["eTag"] = version.etag.as_str().into();
        }
        if let Some(class) = &self.class {
            object["storageClass"] = class.as_str().into();
        }
        if self.versioned {
            object["versionId"] = version_text(version.null_version, version.stamp).into();
        }
        let address = self
            .address
            .map(|address| address.to_canonical().to_string());
        // Parsers accept only an address, or the name by which S3 marks its own actions.
        let address = address.as_deref().unwrap_or("s3.amazonaws.com");
        let id = format!("{:016X}", self.request_id.unwrap_or(sequence));
        let mut record = json!({
            "eventVersion": "2.1",
            "eventSource": "aws:s3",
            "awsRegion": region,
            "eventTime": iso8601::format(self.time_ms),
            "eventName": self.name,
            "userIdentity": { "principalId": self.principal },
            "requestParameters": { "sourceIPAddress": address },
            "responseElements": { "x-amz-request-id": id, "x-amz-id-2": id },
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": self.subscription,
                "bucket": {
                    "name": self.bucket,
                    "ownerIdentity": { "principalId": self.owner },
                    "arn": format!("arn:aws:s3:::{}", self.bucket),
                },
                "object": object,
            },
        });
        if let Some(class) = self.class.as_ref().filter(|_| self.name == TRANSITION) {
            let transition = json!({ "destinationStorageClass": class });
            record["lifecycleEventData"] = json!({ "transitionEventData": transition });
        }
        json!({ "Records": [record] }).to_string().into()
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::Stamp;

    use super::*;

    const STORED: &str = r#"{"name":"ObjectCreated:Put","time_ms":1000,"bucket":"photos","#;
    const REST: &str =
        r#""owner":"1","versioned":false,"subscription":"id","principal":"p","address":"::1"}"#;

    #[test]
    fn the_stored_form_is_pinned_and_keys_are_url_encoded() {
        let stored = [STORED, REST].concat();
        let event = Event::decode(stored.as_bytes()).unwrap();
        assert_eq!(event.encode(), stored);
        let version = VersionSummary {
            stamp: Stamp::new(7),
            null_version: true,
            kind: VersionKind::Object,
            len: 3,
            etag: "e".to_owned(),
            removed: false,
        };
        let document = event.document("here", "a/b c+%2F\"é", 255, &version);
        let document: serde_json::Value = serde_json::from_slice(&document).unwrap();
        let object = json!({
            "key": "a/b+c%2B%252F%22%C3%A9", "sequencer": "00000000000000FF",
            "size": 3, "eTag": "e",
        });
        assert_eq!(document["Records"][0]["s3"]["object"], object);
        assert_eq!(
            document["Records"][0]["eventTime"],
            "1970-01-01T00:00:01.000Z"
        );
    }
}
