//! The Security Token Service, on the S3 port. It issues temporary credentials and stores nothing:
//! a session is sealed into its token by [`crate::store::identity`].

mod actions;
mod issuers;
mod parameters;
mod response;
mod token;

use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::connections::Call;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use http::Method;
use s3s::{HttpResponse, S3Result};

use self::actions::StsRequest;
use self::issuers::{Https, KeyCache};
use self::parameters::Parameters;
use self::response::StsError;
use crate::front::access::{TEXT_LEN_MAX, bounded};
use crate::front::auth;
use crate::front::request::{Head, Target};
use crate::front::s3::{Backend, errors};
use crate::front::service::Client;

/// The longest body. Its hash is signed, so it is read before authentication.
const BODY_LEN_MAX: usize = 32 << 10;

/// The implemented actions.
const ACTIONS: [&str; 4] = [
    "AssumeRole",
    "AssumeRoleWithWebIdentity",
    "GetCallerIdentity",
    "GetSessionToken",
];

/// The service of one gateway.
pub(crate) struct Sts {
    issuers: Arc<KeyCache>,
}

/// Whether a request is for STS rather than S3.
pub(crate) fn is_request(head: &Head) -> bool {
    let has_action = head.method == Method::GET && head.parameter("Action").is_some();
    head.target == Target::Service && (head.method == Method::POST || has_action)
}

impl Sts {
    pub(crate) fn new() -> Self {
        Self {
            issuers: Arc::new(KeyCache::new(Https::default())),
        }
    }

    /// Authenticates, authorizes and answers a request.
    pub(crate) async fn serve(
        &self,
        backend: &Backend,
        head: Head,
        body: BoxStream<'static, S3Result<Bytes>>,
        client: Client,
        call: Option<Call>,
    ) -> HttpResponse {
        let outcome = async {
            let body = tokio::select! {
                body = read(body) => body?,
                () = backend.env.clock.sleep(backend.settings.head_time) => {
                    return Err(errors::timed_out().into());
                }
            };
            let parameters = Parameters::parse(&head, &body)?;
            let fresh = backend.view.wait_fresh().await;
            fresh.map_err(errors::stale_view)?;
            let request = StsRequest {
                backend,
                head: &head,
                body: &body,
                parameters: &parameters,
                client,
                call,
            };
            let action = parameters.get("Action").unwrap_or_default();
            if let Some(&name) = ACTIONS.iter().find(|name| **name == action) {
                head.trail.note(|record| {
                    let role = parameters.get("RoleArn");
                    record.role = role.map(|arn| bounded(arn, TEXT_LEN_MAX));
                    record.operation = name;
                });
            }
            let result = match action {
                "AssumeRole" => request.assume_role(),
                "AssumeRoleWithWebIdentity" => request.assume_web_role(&self.issuers).await,
                "GetCallerIdentity" => request.caller_identity(),
                "GetSessionToken" => request.session_token(),
                _ => request.unknown_action(),
            };
            Ok(response::success(action, &result?))
        };
        let outcome: Result<_, StsError> = outcome.await;
        // No action has an effect, so it is enough to hold back the response.
        let code = outcome.as_ref().err().map(|error| error.code.as_str());
        let paced = auth::pace(backend, &head, code).await;
        let outcome = paced.map_err(StsError::from).and(outcome);
        outcome.unwrap_or_else(StsError::into_response)
    }
}

async fn read(mut body: BoxStream<'static, S3Result<Bytes>>) -> Result<Vec<u8>, StsError> {
    let mut bytes = Vec::new();
    while let Some(piece) = body.try_next().await? {
        if bytes.len() + piece.len() > BODY_LEN_MAX {
            let text = format!("The request body exceeds the maximum of {BODY_LEN_MAX} bytes");
            return Err(StsError::validation(text));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}
