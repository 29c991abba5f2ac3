//! The layer in front of s3s: authenticates, authorizes and normalizes requests, and completes
//! responses.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use enfilade_iam::Caller;
use enfilade_meta::connections::Call;
use futures::{StreamExt, TryStreamExt};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, ORIGIN, SERVER};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::header::{X_AMZ_ID_2, X_AMZ_REQUEST_ID};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{HttpError, HttpRequest, HttpResponse, S3Error, S3ErrorCode, S3Result};
use tokio::sync::Semaphore;

use crate::front::access::{AccessObserver, AccessRecord, Trail};
use crate::front::auth::{authenticate, claimed_key, signature_required};
use crate::front::form;
use crate::front::request::budget::{Budget, Reservation};
use crate::front::request::{BodyKind, Flag, Head, Operation, RequestContext, xml};
use crate::front::response::{Lease, estimate};
use crate::front::s3::body::announced_len;
use crate::front::s3::object::resolve_plus;
use crate::front::s3::{Backend, Document, POST_OBJECT, cors, document, errors};
use crate::front::service::answer::{Exchange, Observers, ResponseBody};
use crate::front::service::arriving::{BodyProgress, IdleTimer, RequestBody};
use crate::front::service::error_fields::Subject;
use crate::front::service::metrics::Metrics;
use crate::front::service::{Client, alive, notes};
use crate::front::sts::{self, Sts};
use crate::jobs::Pacer;
use crate::store::Waiter;
use crate::store::qos::Pass;

/// Anonymous requests get one part in this many of the connection limit and of the XML budget.
const ANONYMOUS_SHARE: usize = 8;

/// The service of one connection; cheap to clone.
#[derive(Clone)]
pub(crate) struct Layer(Arc<Shared>);

struct Shared {
    /// Has no authentication of its own, so only [`Layer::call`] may call it.
    s3: S3Service,
    sts: Sts,
    backend: Backend,
    xml_budget: Budget,
    /// Separate, so that an anonymous body cannot evict a user's.
    anonymous_xml_budget: Budget,
    /// One permit for each anonymous request or form upload in flight.
    anonymous_requests: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    pacer: Pacer,
    observers: ArcSwap<Observers>,
}

/// A request whose head has been decoded.
struct ParsedRequest {
    head: Head,
    body: RequestBody,
    client: Client,
    /// Protects the connection from eviction once a signature has been verified.
    call: Option<Call>,
}

/// Where a request goes.
enum Route {
    S3(Box<PreparedRequest>),
    /// It was served without s3s.
    Served(HttpResponse),
}

impl Layer {
    pub(crate) fn new(backend: &Backend, metrics: Metrics, pacer: Pacer) -> Self {
        let settings = &backend.settings;
        let anonymous_max = settings.connections_max.div_ceil(ANONYMOUS_SHARE);
        Self(Arc::new(Shared {
            s3: s3_service(backend),
            sts: Sts::new(),
            backend: backend.clone(),
            xml_budget: Budget::new(xml::BUDGET),
            anonymous_xml_budget: Budget::new(xml::BUDGET / ANONYMOUS_SHARE),
            anonymous_requests: Arc::new(Semaphore::new(anonymous_max)),
            metrics: Arc::new(metrics),
            pacer,
            observers: ArcSwap::default(),
        }))
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.0.backend
    }

    pub(crate) fn observe(&self, observer: Arc<dyn AccessObserver>) {
        let added = [observer];
        let observers = &self.0.observers;
        observers.rcu(|others| [others.as_slice(), added.as_slice()].concat());
    }

    /// Starts the measurements and the record of a request, and returns them with its ID.
    fn begin(&self, request: &Request<Incoming>) -> (Exchange, String) {
        let (env, observers) = (&self.0.backend.env, self.0.observers.load_full());
        let id = env.random.next_u64();
        let trail = match observers.is_empty() {
            true => Trail::default(),
            false => Trail::recording(),
        };
        trail.note(|record| {
            record.time_ms = env.clock.wall_ms();
            record.request_id = id;
            notes::arrival(record, request);
        });
        let exchange = Exchange {
            trail,
            observers,
            env: env.clone(),
            metrics: Arc::clone(&self.0.metrics),
            began: env.clock.now(),
            operation: None,
            arrival: BodyProgress::default(),
            is_head: request.method() == Method::HEAD,
            anonymous: None,
            _in_flight: self.0.pacer.request(),
        };
        (exchange, hex::encode_upper(id.to_be_bytes()))
    }

    /// Records a request that the server refuses by itself, and adds its ID to the response.
    pub(crate) fn refused<B>(
        &self,
        request: Request<Incoming>,
        response: &mut Response<B>,
        code: &str,
    ) {
        let (mut exchange, id) = self.begin(&request);
        if let Ok(ParsedRequest { head, .. }) = self.parse(request, &exchange) {
            exchange.operation = Operation::of(&head).ok().map(|operation| operation.name);
        }
        exchange.trail.note(|record| {
            record.status = Some(response.status().as_u16());
            record.error = Some(code.to_owned());
            self.look_up_claim(record);
        });
        identify(response.headers_mut(), &id);
    }

    /// Notes whether the key of an unverified request exists. Any other may be a misplaced secret.
    fn look_up_claim(&self, record: &mut AccessRecord) {
        if let (None, Some(key)) = (&record.caller, &record.access_key) {
            let backend = &self.0.backend;
            record.is_key_known = backend.identities.knows(&backend.view.documents(), key);
        }
    }

    /// Serves one request.
    pub(crate) async fn call(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<ResponseBody>, HttpError> {
        let (s3, env) = (&self.0.s3, &self.0.backend.env);
        let (mut exchange, id) = self.begin(&request);
        let is_http1 = request.version() < Version::HTTP_2;
        let expects = is_http1 && request.headers().contains_key(EXPECT);
        let mut subject = Some(Subject::of(&request));
        let (route, cors) = match self.parse(request, &exchange) {
            Ok(request) => {
                let cors = self.cors_headers(&request.head);
                (self.route(request, &id, &mut exchange).await, cors)
            }
            Err(error) => (Err(error), HeaderMap::new()),
        };
        let mut lease = None;
        let mut response = match route {
            Ok(Route::S3(prepared)) if prepared.operation.is_copy() => {
                let (s3, id, trail) = (s3.clone(), id.clone(), exchange.trail.clone());
                let (layer, subject) = (self.clone(), subject.take());
                // The result may follow the head of the response.
                let work = Box::pin(async move {
                    let mut response = prepared.run(&s3).await?;
                    layer.describe_error(subject, &mut response);
                    identify_error(&mut response, &id);
                    trail.note(|record| notes::result(record, &response));
                    Ok(response)
                });
                alive::answer(work, Arc::clone(&env.clock), alive::QUIET).await?
            }
            Ok(Route::S3(mut prepared)) => {
                lease = prepared.lease.take();
                prepared.run(s3).await?
            }
            Ok(Route::Served(response)) => response,
            Err(error) => error_response(error)?,
        };
        self.describe_error(subject, &mut response);
        let mut response = self.finish(response, lease, &id, &exchange.trail)?;
        if is_error(&response) {
            exchange.anonymous = None;
        }
        let closes = if expects && exchange.arrival.received() == 0 {
            // hyper sends `100 Continue` only when a non-empty body is read. After a final response
            // in its place, botocore misreads the next response on the connection.
            true
        } else {
            // hyper closes the connection after an unfinished body, without telling the client.
            (is_http1 || is_error(&response)) && !exchange.arrival.drain(&*env.clock).await
        };
        if closes && is_http1 {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        response.headers_mut().extend(cors);
        Ok(exchange.answer(response))
    }

    /// Completes and records a response, and charges a buffered body to the gateway's memory.
    fn finish(
        &self,
        mut response: HttpResponse,
        lease: Option<Lease>,
        id: &str,
        trail: &Trail,
    ) -> Result<HttpResponse, HttpError> {
        complete(&mut response, id);
        trail.note(|record| {
            notes::result(record, &response);
            self.look_up_claim(record);
        });
        let Some(bytes) = response.body().bytes() else {
            return Ok(response);
        };
        match self.0.backend.responses.send(bytes, lease) {
            Ok(body) => Ok(response.map(|_| body)),
            // The refusal is too small to be refused in turn.
            Err(error) => self.finish(error_response(error)?, None, id, trail),
        }
    }

    fn describe_error(&self, subject: Option<Subject>, response: &mut HttpResponse) {
        if let Some(subject) = subject.filter(|_| is_error(response)) {
            let now_ms = self.0.backend.env.clock.wall_ms();
            let rules = self.0.backend.settings.ingress.rules();
            subject.describe(response, rules.domain.as_deref(), now_ms);
        }
    }

    fn parse(&self, request: Request<Incoming>, exchange: &Exchange) -> S3Result<ParsedRequest> {
        let (env, settings) = (&self.0.backend.env, &self.0.backend.settings);
        let (mut parts, body) = request.into_parts();
        let idle = IdleTimer::new(env.clone(), settings.body.idle);
        let mut request = ParsedRequest {
            body: RequestBody::new(body, exchange.arrival.clone(), idle),
            client: parts.extensions.get().copied().unwrap_or_default(),
            call: parts.extensions.remove(),
            head: Head::parse(parts, settings.ingress.rules().domain.as_deref())?,
        };
        let head = &mut request.head;
        head.trail = exchange.trail.clone();
        head.trail.note(|record| notes::target(record, head));
        // The preflight of a presigned URL is not an attempt to authenticate.
        if let Some(access_key) = claimed_key(head).filter(|_| head.method != Method::OPTIONS) {
            head.trail.claim(access_key);
        }
        Ok(request)
    }

    /// The CORS headers of the response to anything but a preflight request.
    fn cors_headers(&self, head: &Head) -> HeaderMap {
        match head.bucket() {
            Some(bucket) if head.method != Method::OPTIONS && head.headers.contains_key(ORIGIN) => {
                cors::response_headers(&self.0.backend, bucket, &head.method, &head.headers)
            }
            _ => HeaderMap::new(),
        }
    }

    /// Serves the requests that s3s does not, and prepares the others for it. The futures of the
    /// former are boxed, so that they do not enlarge every request's.
    async fn route(
        &self,
        request: ParsedRequest,
        id: &str,
        exchange: &mut Exchange,
    ) -> S3Result<Route> {
        let (backend, head) = (&self.0.backend, &request.head);
        let response = match head.bucket() {
            None if sts::is_request(head) => {
                exchange.operation = Some("STS");
                let ParsedRequest {
                    head,
                    body,
                    client,
                    call,
                } = request;
                Box::pin(self.0.sts.serve(backend, head, body.boxed(), client, call)).await
            }
            Some("v20180820") if head.headers.contains_key("x-amz-account-id") => refuse_control(),
            Some("minio") if is_minio_admin(backend, head) => {
                let advice = "Use the enfilade command instead of mc admin";
                return Err(errors::unsupported(
                    "A request",
                    "MinIO's admin API",
                    advice,
                ));
            }
            Some(bucket) if head.method == Method::OPTIONS => {
                exchange.operation = Some("Preflight");
                Box::pin(cors::preflight(backend, bucket, &head.headers)).await?
            }
            Some(bucket) if head.is_form_upload() => {
                exchange.operation = Some(POST_OBJECT.name);
                // Its signature is in its body, so it starts as an anonymous request.
                self.take_anonymous_place(exchange)?;
                let bucket = bucket.to_owned();
                let ParsedRequest {
                    head,
                    body,
                    client,
                    call,
                } = request;
                Box::pin(form::serve(
                    backend,
                    head,
                    &bucket,
                    body.boxed(),
                    client,
                    call,
                ))
                .await?
            }
            _ => {
                return Ok(Route::S3(Box::new(
                    self.prepare(request, id, exchange).await?,
                )));
            }
        };
        Ok(Route::Served(response))
    }

    fn take_anonymous_place(&self, exchange: &mut Exchange) -> S3Result<()> {
        let permit = Arc::clone(&self.0.anonymous_requests).try_acquire_owned();
        let text = "The gateway is serving too many anonymous requests. Retry the request";
        exchange.anonymous = Some(permit.map_err(|_| errors::slow_down(text))?);
        Ok(())
    }

    /// Authenticates and authorizes a request, and builds the one for s3s. A buffered body is read
    /// only after authorization.
    async fn prepare(
        &self,
        request: ParsedRequest,
        id: &str,
        exchange: &mut Exchange,
    ) -> S3Result<PreparedRequest> {
        let (backend, mut head) = (&self.0.backend, request.head);
        let waiter = Waiter::new(request.call.as_ref());
        let operation = Operation::of(&head);
        exchange.operation = operation.as_ref().ok().map(|operation| operation.name);
        let (signed, payload) = authenticate(backend, &head).await?;
        let is_anonymous = signed.is_none();
        if let Some(call) = request.call.as_ref().filter(|_| !is_anonymous) {
            call.authenticated();
        }
        // An anonymous caller does not learn which operations are implemented.
        let conceal = |error: S3Error| match error.code() {
            S3ErrorCode::NotImplemented if is_anonymous => signature_required(),
            _ => error,
        };
        let operation = operation.map_err(conceal)?;
        let normalized = head.normalize(operation, &payload, &backend.ignored_headers.load());
        let (mut normalized, extras) = normalized.map_err(conceal)?;
        let mut context = RequestContext::new(operation, request.client, signed, extras);
        context.trail = exchange.trail.clone();
        context.extras.waiter = waiter;
        context.span = tracing::debug_span!(
            "s3_request",
            id,
            operation = operation.name,
            bucket = head.bucket(),
            key = ?head.key(),
            caller = context.caller().map(Caller::arn),
        );
        if operation.is_copy()
            && let Some(source) = Box::pin(resolve_plus(
                backend,
                &mut context,
                (head.bucket(), head.key()),
            ))
            .await?
        {
            normalized.headers_mut().insert("x-amz-copy-source", source);
        }
        context.admit(backend, head.bucket(), head.key()).await?;
        context.trail.note(|record| record.is_admitted = true);
        let len = (operation.body == BodyKind::Stream).then(|| announced_len(&head.headers).ok());
        let len = len.flatten().unwrap_or_default();
        context.await_qos(backend, len).await?;
        if is_anonymous {
            // Otherwise a link could make a browser run any public object as a page.
            if !context.extras.overrides.is_empty() {
                let text = "The response-* parameters require a signed request";
                return Err(errors::invalid_request(text));
            }
            self.take_anonymous_place(exchange)?;
        }
        let body = request.body.verified_by(payload);
        let (body, reservation) = self.body_for_s3s(body, &mut context).await?;
        context
            .trail
            .note(|record| notes::document(record, &context));
        // Only now, so that no lease waits for the body of a request.
        let estimate = estimate::of(backend, &context);
        let lease = backend.responses.lease(context.caller(), estimate).await?;
        let pass = context.extras.pass.clone();
        normalized.extensions_mut().insert(context);
        Ok(PreparedRequest {
            pass,
            operation,
            request: normalized.map(|()| body),
            reservation,
            lease,
        })
    }

    /// Buffers a document into the context, or passes object data through.
    async fn body_for_s3s(
        &self,
        body: RequestBody,
        context: &mut RequestContext,
    ) -> S3Result<(s3s::Body, Option<Reservation>)> {
        let operation = context.operation;
        let mut reservation = match (operation.body, context.caller()) {
            (BodyKind::Empty, _) => return Ok((s3s::Body::empty(), None)),
            (BodyKind::Stream, _) => {
                let frames = StreamBody::new(body.map_ok(Frame::data));
                return Ok((s3s::Body::http_body_unsync(frames), None));
            }
            (BodyKind::Xml | BodyKind::Json, Some(_)) => self.0.xml_budget.reserve(),
            (BodyKind::Xml | BodyKind::Json, None) => self.0.anonymous_xml_budget.reserve(),
        };
        let clock = &*self.0.backend.env.clock;
        let received = xml::receive(body, operation, &context.extras, &mut reservation, clock);
        context.extras.body = received.await?.into();
        let body = match document::stand_in(operation.name) {
            _ if operation.body == BodyKind::Json => Bytes::from_static(b"{}"),
            Some(text) => Bytes::from_static(text.as_bytes()),
            None => context.extras.body.clone(),
        };
        Ok((body.into(), Some(reservation)))
    }
}

/// An authorized and normalized request.
struct PreparedRequest {
    operation: &'static Operation,
    request: HttpRequest,
    /// The XML body's share of the budget.
    reservation: Option<Reservation>,
    /// The memory for the response.
    lease: Option<Lease>,
    pass: Pass,
}

impl PreparedRequest {
    /// Runs the operation, holding the reservation until it ends.
    async fn run(self, s3: &S3Service) -> Result<HttpResponse, HttpError> {
        let response = s3.call(self.request).await;
        drop(self.reservation);
        // Some requests are authorized only with the object's record.
        let is_denied = matches!(&response, Ok(one) if one.status() == StatusCode::FORBIDDEN);
        if is_denied && self.operation.has(Flag::ObjectAccess) {
            self.pass.refund_request();
        }
        response
    }
}

/// Whether a request for the bucket `minio` is from `mc admin`. A bucket of that name prevails.
fn is_minio_admin(backend: &Backend, head: &Head) -> bool {
    head.key().is_some_and(|key| key.starts_with("admin/v"))
        && !backend.view.root().buckets.contains_key("minio")
}

/// Answers a request to S3 Control with the code on which Terraform uses the S3 API instead.
fn refuse_control() -> HttpResponse {
    let body = "<ErrorResponse><Error><Code>MethodNotAllowed</Code><Message>S3 Control is not \
                implemented. Use the S3 API</Message></Error></ErrorResponse>";
    let mut response = HttpResponse::new(Bytes::from_static(body.as_bytes()).into());
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    let xml = HeaderValue::from_static("application/xml");
    response.headers_mut().insert(CONTENT_TYPE, xml);
    response
}

fn error_response(error: S3Error) -> Result<HttpResponse, HttpError> {
    let response = errors::printable(error).to_http_response();
    response.map_err(|error| HttpError::from_std_error(error.into()))
}

fn is_error(response: &HttpResponse) -> bool {
    response.status().is_client_error() || response.status().is_server_error()
}

/// s3s without its checks of an upload's length, which the handlers make with S3's errors.
pub(super) fn s3_service(backend: &Backend) -> S3Service {
    let mut config = S3Config::default();
    config.put_object_max_size = None;
    config.normalize_content_length = false;
    let mut builder = S3ServiceBuilder::new(backend.clone());
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.build()
}

/// Adds what s3s cannot produce to a response.
fn complete(response: &mut HttpResponse, request_id: &str) {
    if let Some(Document(document)) = response.extensions_mut().remove() {
        *response.body_mut() = document.into();
    }
    if let Some(status) = response.extensions_mut().remove::<StatusCode>() {
        *response.status_mut() = status;
    }
    if response.status() == StatusCode::NOT_MODIFIED {
        *response.body_mut() = s3s::Body::empty();
        response.headers_mut().remove(CONTENT_TYPE);
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    // A body in memory is XML or a policy; objects are streams.
    let xml = response
        .body()
        .bytes()
        .filter(|body| body.starts_with(b"<"));
    if let Some(body) = xml.as_deref().and_then(document::with_references) {
        *response.body_mut() = body.into();
    }
    identify_error(response, request_id);
    identify(response.headers_mut(), request_id);
}

/// Adds the request ID to an error document that lacks it.
fn identify_error(response: &mut HttpResponse, request_id: &str) {
    if is_error(response)
        && let Some(body) = response.body().bytes()
        && let Some(fields) = body.strip_suffix(b"</Error>")
        && !fields.ends_with(b"</RequestId>")
        && !fields.ends_with(b"</HostId>")
    {
        let end =
            format!("<RequestId>{request_id}</RequestId><HostId>{request_id}</HostId></Error>");
        *response.body_mut() = [fields, end.as_bytes()].concat().into();
    }
}

fn identify(headers: &mut HeaderMap, request_id: &str) {
    headers.insert(SERVER, HeaderValue::from_static("Enfilade"));
    if let Ok(id) = HeaderValue::try_from(request_id) {
        headers.insert(X_AMZ_ID_2, id.clone());
        headers.insert(X_AMZ_REQUEST_ID, id);
    }
}
