//! The table of S3 operations.
//!
//! Routing, the `S3` trait implementation, body buffering, authorization and metric labels all
//! derive from this table. To add an operation, write its handler and add a row to
//! [`buckets`] or [`objects`]:
//!
//! - `route`: the method, the target, and the selectors that a request must all match. The first
//!   matching row wins, so a row goes above those with fewer selectors.
//! - `parameters`: the other query parameters that s3s parses.
//! - `headers`: the groups of [`headers`](crate::front::request::headers) that the handler acts on.
//!   Other operations refuse them.
//! - `body`, `action`, `flags`: see [`BodyKind`], [`Action`] and [`Flag`].
//! - `s3s`: the trait method, with its input and output types.
//! - `handler`: an `async fn(&Backend, &RequestContext, Input) -> S3Result<S3Response<Output>>`.

mod buckets;
mod objects;

use s3s::{S3, S3Request, S3Response, S3Result, dto};
use tracing::Instrument;

use self::buckets::bucket_rows;
use self::objects::with_object_rows;
use crate::front::auth::Action;
use crate::front::request::Selector::{CopySource, Query, QueryValue};
use crate::front::request::{BodyKind, Flag, Operation, RequestContext, Target, headers};
use crate::front::s3::{
    Backend, acl, bucket, cors, errors, fixed, lifecycle, list, lock, multipart, notification,
    object, replication, sse, tagging,
};

/// Generates [`OPERATIONS`] and the `S3` implementation from the same rows.
macro_rules! operations {
    ($($name:ident {
        route: $method:ident $target:ident $selectors:expr,
        $(parameters: [$($parameter:literal),* $(,)?],)?
        $(headers: [$($group:ident),*],)?
        body: $body:ident,
        action: $action:expr,
        $(flags: [$($flag:ident),*],)?
        s3s: $function:ident($input:ident) -> $output:ident,
        handler: $handler:path,
    })*) => {
        /// All implemented operations, in routing order.
        pub(crate) static OPERATIONS: &[Operation] = &[$(
            Operation {
                name: stringify!($name),
                method: stringify!($method),
                target: Target::$target,
                selectors: &$selectors,
                parameters: &[$($($parameter),*)?],
                headers: &[$($(headers::$group),*)?],
                body: BodyKind::$body,
                action: $action,
                flags: &[$($(Flag::$flag),*)?],
            },
        )*];

        #[async_trait::async_trait]
        impl S3 for Backend {$(
            async fn $function(
                &self,
                mut request: S3Request<dto::$input>,
            ) -> S3Result<S3Response<dto::$output>> {
                let context = RequestContext::take(&mut request);
                check_authorized_for(&context, $action)?;
                let span = context.span.clone();
                let response = $handler(self, &context, request.input).instrument(span).await;
                let response = response.map_err(errors::printable)?;
                context.check_record_authorized()?;
                Ok(response)
            }
        )*}
    };
}

/// s3s routes the request a second time. If it ever disagrees with the table, no handler may run
/// under the authorization of another action.
fn check_authorized_for(context: &RequestContext, action: Action) -> S3Result<()> {
    match context.operation.action == action {
        true => Ok(()),
        false => Err(errors::invalid_request(
            "The request matches more than one operation",
        )),
    }
}

/// A browser's upload. The service routes it without s3s, which would buffer the form.
pub(crate) static POST_OBJECT: Operation = Operation {
    name: "PostObject",
    method: "POST",
    target: Target::Bucket,
    selectors: &[],
    parameters: &[],
    headers: &[
        headers::ACL,
        headers::NEW_OBJECT,
        headers::SSE,
        headers::SSE_C,
    ],
    body: BodyKind::Stream,
    action: Action::PUT_OBJECT,
    flags: &[],
};

// A trait has one `impl` block, so both halves of the table go into one invocation.
bucket_rows!(with_object_rows);
