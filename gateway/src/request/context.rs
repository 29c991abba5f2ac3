//! The per-request state that every handler receives.

use s3s::S3Request;
use tracing::Span;

use crate::auth::Principal;
use crate::request::{Extras, Operation};

/// An authorized request, apart from the input that s3s parses. Passes through s3s in the
/// request's extensions.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) principal: Principal,
    /// The table row that the request was routed to and authorized for.
    pub(crate) operation: &'static Operation,
    /// The span in which the handler runs. Disabled, and nearly free, below the debug level.
    pub(crate) span: Span,
    pub(crate) extras: Extras,
}

impl RequestContext {
    /// Removes the context from a request.
    pub(crate) fn take<T>(request: &mut S3Request<T>) -> Self {
        let context = request.extensions.remove();
        context.expect("the service adds a context to every request")
    }
}
