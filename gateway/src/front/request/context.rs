//! The per-request state that every handler receives.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use enfilade_iam::Caller;
use enfilade_meta::api::root::Bucket;
use s3s::{S3Request, S3Result};
use tracing::Span;

use crate::front::access::Trail;
use crate::front::auth::Signed;
use crate::front::request::{Extras, Flag, Operation};
use crate::front::s3::{Backend, errors};
use crate::front::service::Client;

/// An authorized request, apart from the input that s3s parses. Passes through s3s in the
/// request's extensions.
#[derive(Clone)]
pub(crate) struct RequestContext {
    /// `None` for an anonymous request.
    pub(crate) signed: Option<Signed>,
    /// Whether the connection uses TLS.
    pub(crate) secure: bool,
    pub(crate) is_tls_1_3: bool,
    /// The address of the client.
    pub(crate) peer: Option<IpAddr>,
    /// The table row that the request was routed to and authorized for.
    pub(crate) operation: &'static Operation,
    /// The span in which the handler runs. Disabled, and nearly free, below the debug level.
    pub(crate) span: Span,
    /// The access record of the request.
    pub(crate) trail: Trail,
    pub(crate) extras: Extras,
    /// The bucket on which the request was authorized.
    pub(crate) admitted: Option<Bucket>,
    /// Whether the operation's action has been authorized with the object's record. Shared with
    /// clones.
    pub(crate) is_record_authorized: Arc<AtomicBool>,
}

impl RequestContext {
    /// The context of a request that is not authorized yet.
    pub(crate) fn new(
        operation: &'static Operation,
        client: Client,
        signed: Option<Signed>,
        extras: Extras,
    ) -> Self {
        Self {
            signed,
            secure: client.secure,
            is_tls_1_3: client.is_tls_1_3,
            peer: client.peer,
            operation,
            span: Span::none(),
            trail: Trail::default(),
            extras,
            admitted: None,
            is_record_authorized: Arc::default(),
        }
    }

    /// Removes the context from a request.
    pub(crate) fn take<T>(request: &mut S3Request<T>) -> Self {
        let context = request.extensions.remove();
        context.expect("the service adds a context to every request")
    }

    /// The signer of the request; `None` if it is anonymous.
    pub(crate) fn caller(&self) -> Option<&Caller> {
        self.signed.as_ref().map(|signed| &signed.caller)
    }

    /// The bucket on which the request was authorized. A handler must not look the name up again:
    /// it may by now belong to another account's bucket.
    ///
    /// # Errors
    /// 500 for an operation that has no bucket.
    pub(crate) fn bucket(&self) -> S3Result<&Bucket> {
        let missing = || errors::internal("the operation has no bucket", self.operation.name);
        self.admitted.as_ref().ok_or_else(missing)
    }

    /// Waits until the QoS policies of the user and the bucket admit this authorized request, whose
    /// body has `len` bytes of object data.
    ///
    /// # Errors
    /// `SlowDown` when the wait or the queue is too long; 500 when a policy does not parse.
    pub(crate) async fn await_qos(&mut self, backend: &Backend, len: u64) -> S3Result<()> {
        // A role is not a user, even if it has the name of one.
        let user = self
            .caller()
            .filter(|one| one.arn().starts_with("arn:aws:iam:"));
        let bucket = self.admitted.as_ref().map(|bucket| bucket.id);
        self.extras.pass = backend.qos.pass(user.map(Caller::name), bucket)?;
        Ok(self.extras.pass.admit(len).await?)
    }

    /// The value of a query parameter that the operation takes.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.extras.parameters.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Withholds the response of a handler that had to authorize with the record and did not.
    ///
    /// # Errors
    /// 500 in that case.
    pub(crate) fn check_record_authorized(&self) -> S3Result<()> {
        let is_due = self.operation.has(Flag::ObjectAccess);
        if is_due && !self.is_record_authorized.load(Ordering::Relaxed) {
            let name = self.operation.name;
            return Err(errors::internal("the request was not authorized", name));
        }
        Ok(())
    }
}
