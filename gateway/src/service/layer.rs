//! The layer in front of s3s: authenticates, authorizes and normalizes requests, and completes
//! responses.

use std::sync::Arc;
use std::time::Duration;

use enfilade_cluster::connections::Call;
use enfilade_cluster::env::Env;
use futures::TryStreamExt;
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, SERVER};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{HttpError, HttpRequest, HttpResponse, S3Result};

use crate::auth::{Principal, RootUser, authorize, signature_required};
use crate::request::budget::{Budget, Reservation};
use crate::request::{BodyKind, Head, Hosts, Operation, RequestContext, xml};
use crate::s3::{Backend, Document};
use crate::service::alive;
use crate::service::answer::{Exchange, ResponseBody};
use crate::service::arriving::{BodyProgress, IdleTimer, RequestBody};
use crate::service::metrics::Metrics;

/// The service of one connection; cheap to clone.
#[derive(Clone)]
pub(crate) struct Layer(Arc<Shared>);

struct Shared {
    /// Has no authentication of its own, so only [`Layer::call`] may call it.
    s3: S3Service,
    user: RootUser,
    hosts: Hosts,
    xml_budget: Budget,
    env: Env,
    metrics: Metrics,
    /// How long a body may stall.
    idle: Duration,
}

impl Layer {
    pub(crate) fn new(backend: &Backend, metrics: Metrics) -> Self {
        let settings = &backend.settings;
        Self(Arc::new(Shared {
            s3: S3ServiceBuilder::new(backend.clone()).build(),
            user: RootUser::new(&settings.access_key, &settings.secret_key),
            hosts: Hosts::new(&settings.domains),
            xml_budget: Budget::new(xml::BUDGET),
            env: backend.env.clone(),
            metrics,
            idle: settings.body.idle,
        }))
    }

    /// Serves one request.
    pub(crate) async fn call(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<ResponseBody>, HttpError> {
        let Shared {
            s3, env, metrics, ..
        } = &*self.0;
        let mut exchange = Exchange {
            env: env.clone(),
            metrics: metrics.clone(),
            began: env.clock.now(),
            operation: None,
            arrival: BodyProgress::default(),
            is_head: request.method() == Method::HEAD,
        };
        let expects = request.headers().contains_key(EXPECT) && request.version() < Version::HTTP_2;
        let id = format!("{:016X}", env.random.next_u64());
        let mut response = match self.prepare(request, &id, &mut exchange).await {
            Ok(prepared) if prepared.operation.is_copy() => {
                let s3 = s3.clone();
                let work = Box::pin(async move { prepared.run(&s3).await });
                alive::answer(work, Arc::clone(&env.clock), alive::QUIET).await?
            }
            Ok(prepared) => prepared.run(s3).await?,
            Err(error) => error
                .to_http_response()
                .map_err(|error| HttpError::new(error.into()))?,
        };
        if expects && exchange.arrival.received() == 0 {
            // hyper sends `100 Continue` only when a non-empty body is read. After a final response
            // in its place, botocore misreads the next response on the connection.
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        } else if is_error(&response) {
            exchange.arrival.drain(&*env.clock).await;
        }
        complete(&mut response, &id);
        Ok(exchange.answer(response))
    }

    /// Authenticates and authorizes a request, and builds the one for s3s. An XML body is read only
    /// after authorization.
    async fn prepare(
        &self,
        request: Request<Incoming>,
        id: &str,
        exchange: &mut Exchange,
    ) -> S3Result<PreparedRequest> {
        let Shared { user, env, .. } = &*self.0;
        let (parts, body) = request.into_parts();
        let body = RequestBody::new(
            body,
            exchange.arrival.clone(),
            IdleTimer::new(env.clone(), self.0.idle),
        );
        let call = parts.extensions.get::<Call>().cloned();
        let head = Head::parse(parts, &self.0.hosts)?;
        let operation = Operation::of(&head);
        exchange.operation = operation.as_ref().ok().map(|operation| operation.name);
        let now = i64::try_from(env.clock.wall_ms() / 1000).unwrap_or_default();
        let (principal, payload) = user.authenticate(&head, now)?;
        let is_anonymous = principal == Principal::Anonymous;
        if let Some(call) = call.filter(|_| !is_anonymous) {
            call.authenticated();
        }
        // An anonymous caller does not learn which operations are implemented.
        let operation = operation.map_err(|error| match is_anonymous {
            true => signature_required(),
            false => error,
        })?;
        let resource = operation.resource(&head);
        let span = tracing::debug_span!(
            "s3_request",
            id,
            operation = operation.name,
            resource = ?resource.to_string(),
            ?principal
        );
        let action = operation.action.name(head.parameter("versionId"));
        span.in_scope(|| authorize(&principal, action, resource))?;
        let (mut request, extras) = head.normalize(operation, &payload)?;
        let body = body.verified_by(payload);
        let mut reservation = None;
        let body = match operation.body {
            BodyKind::Empty => s3s::Body::empty(),
            BodyKind::Xml => {
                let reservation = reservation.insert(self.0.xml_budget.reserve());
                let document = xml::receive(body, operation, &extras, reservation, &*env.clock);
                s3s::Body::from(document.await?)
            }
            BodyKind::Stream => {
                s3s::Body::http_body_unsync(StreamBody::new(body.map_ok(Frame::data)))
            }
        };
        request.extensions_mut().insert(RequestContext {
            principal,
            operation,
            span,
            extras,
        });
        Ok(PreparedRequest {
            operation,
            request: request.map(|()| body),
            reservation,
        })
    }
}

/// An authorized and normalized request.
struct PreparedRequest {
    operation: &'static Operation,
    request: HttpRequest,
    /// The XML body's share of the budget.
    reservation: Option<Reservation>,
}

impl PreparedRequest {
    /// Runs the operation, holding the reservation until it ends.
    async fn run(self, s3: &S3Service) -> Result<HttpResponse, HttpError> {
        let response = s3.call(self.request).await;
        drop(self.reservation);
        response
    }
}

fn is_error(response: &HttpResponse) -> bool {
    response.status().is_client_error() || response.status().is_server_error()
}

/// Adds what s3s cannot produce to a response.
fn complete(response: &mut HttpResponse, request_id: &str) {
    if let Some(Document(document)) = response.extensions_mut().remove() {
        *response.body_mut() = document.into();
    }
    if response.status() == StatusCode::NOT_MODIFIED {
        *response.body_mut() = s3s::Body::empty();
        response.headers_mut().remove(CONTENT_TYPE);
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    // Every body in memory is XML; objects are streams. s3s leaves a carriage return in a key
    // unescaped, and the client's parser would turn it into a line feed.
    if let Some(body) = response.body().bytes().filter(|body| body.contains(&b'\r')) {
        let lines: Vec<&[u8]> = body.split(|byte| *byte == b'\r').collect();
        *response.body_mut() = lines.join(&b"&#13;"[..]).into();
    }
    if is_error(response)
        && let Some(body) = response.body().bytes()
        && let Some(fields) = body.strip_suffix(b"</Error>")
    {
        let end = format!("<RequestId>{request_id}</RequestId></Error>");
        *response.body_mut() = [fields, end.as_bytes()].concat().into();
    }
    let headers = response.headers_mut();
    headers.insert(SERVER, HeaderValue::from_static("Enfilade"));
    if let Ok(id) = HeaderValue::try_from(request_id) {
        headers.insert("x-amz-request-id", id);
    }
}
