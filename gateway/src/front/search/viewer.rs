//! The permissions of a search: those of a listing, and of a read of each result.

use enfilade_iam::Caller;
use enfilade_meta::api::extension::KeySource;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::search::Filter;
use http::header::{REFERER, USER_AGENT};
use s3s::S3Result;

use super::{Requester, SearchRequest};
use crate::front::auth::{Action, Signed};
use crate::front::request::{BodyKind, Extras, Operation, RequestContext, Target};
use crate::front::s3::Backend;
use crate::front::service::Client;
use crate::store::qos::Pass;

const LIST: &str = "s3:ListBucket";

/// No S3 request is routed to it.
static SEARCH: Operation = Operation {
    name: "Search",
    method: "POST",
    target: Target::Bucket,
    selectors: &[],
    parameters: &[],
    headers: &[],
    body: BodyKind::Empty,
    action: Action::new(LIST),
    flags: &[],
};

/// A caller who may list the keys of a search.
pub(super) struct Viewer {
    context: RequestContext,
    bucket: Bucket,
}

/// The optional fields of an object that a caller may see.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sight {
    pub(super) tags: bool,
    /// The content type and the user metadata.
    pub(super) headers: bool,
}

impl Viewer {
    /// Authorizes the listing, and waits until the QoS policies admit the request.
    pub(super) async fn admit(
        backend: &Backend,
        requester: Requester,
        request: &SearchRequest,
    ) -> S3Result<Self> {
        let signed = Signed {
            caller: requester.caller,
            version: "AWS4-HMAC-SHA256",
            auth_type: "REST-HEADER",
            time: i64::try_from(backend.env.clock.wall_ms() / 1000).ok(),
        };
        let mut extras = Extras::default();
        for name in [REFERER, USER_AGENT] {
            let value = requester.headers.get(&name).cloned();
            extras.headers.extend(value.map(|value| (name, value)));
        }
        let client = Client::new(requester.peer, requester.secure);
        let mut context = RequestContext::new(&SEARCH, client, Some(signed), extras);
        let bucket = context.other_bucket(backend, &request.bucket, None).await?;
        let mut list = |prefix: &str| {
            context.extras.parameters = vec![("prefix".to_owned(), prefix.to_owned())];
            let decision = context.authorize(backend, LIST, &bucket, None, None, None);
            context.extras.parameters.clear();
            decision
        };
        match (list(&request.prefix), &request.key) {
            (Err(_), Some(key)) => list(key)?,
            (decision, _) => decision?,
        }
        context.admitted = Some(bucket.clone());
        context.await_qos(backend, 0).await?;
        Ok(Self { context, bucket })
    }

    pub(super) const fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(super) fn caller(&self) -> Option<&Caller> {
        self.context.caller()
    }

    pub(super) const fn pass(&self) -> &Pass {
        &self.context.extras.pass
    }

    /// The fields of a match that the caller may see. `None` if the caller may not read the object,
    /// or a field that the filter reads: the match would reveal its value.
    pub(super) fn sight(
        &self,
        backend: &Backend,
        key: &str,
        record: &ObjectRecord,
        filter: &Filter,
    ) -> Option<Sight> {
        let Self { context, bucket } = self;
        let allows =
            |action| context.allows(backend, action, bucket, Some(key), None, Some(record));
        if !allows(Action::GET_OBJECT.name(None)) {
            return None;
        }
        let encryption = record.extensions().encryption();
        let sight = Sight {
            tags: allows("s3:GetObjectTagging"),
            // HeadObject reveals them only to the holder of the key.
            headers: encryption.is_none_or(|encryption| encryption.source != KeySource::Customer),
        };
        let reveals =
            (filter.reads_tags() && !sight.tags) || (filter.reads_headers() && !sight.headers);
        (!reveals).then_some(sight)
    }
}
