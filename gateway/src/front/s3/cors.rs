//! Cross-origin resource sharing. It tells browsers what a page may read, and grants no access.

pub(super) mod rules;

use enfilade_meta::api::document::TypedDocument;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use s3s::dto::{
    DeleteBucketCorsInput, DeleteBucketCorsOutput, GetBucketCorsInput, GetBucketCorsOutput,
    PutBucketCorsInput, PutBucketCorsOutput,
};
use s3s::{HttpResponse, S3Response, S3Result};

use self::rules::{Rule, Rules};
use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};

const VARIES_BY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

/// The most headers that a preflight request may name, which bounds the work of matching them.
const REQUEST_HEADERS_MAX: usize = 100;

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Adds a header unless its value is empty.
fn add(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
        && !value.is_empty()
    {
        headers.insert(name, value);
    }
}

fn add_grant(headers: &mut HeaderMap, rule: &Rule, origin: &str) {
    if rule.admits_as_anyone(origin) {
        add(headers, ACCESS_CONTROL_ALLOW_ORIGIN, "*");
    } else {
        add(headers, ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        add(headers, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
    }
    add(
        headers,
        ACCESS_CONTROL_ALLOW_METHODS,
        &rule.methods.join(", "),
    );
    add(
        headers,
        ACCESS_CONTROL_EXPOSE_HEADERS,
        &rule.exposed.join(", "),
    );
    if let Some(seconds) = rule.max_age_s {
        headers.insert(ACCESS_CONTROL_MAX_AGE, seconds.into());
    }
}

/// Answers an `OPTIONS` request. It is anonymous, so it causes no metadata request.
///
/// # Errors
/// 400 without an origin or a method; 403 unless a rule allows the request; `NoSuchBucket`.
pub(crate) async fn preflight(
    backend: &Backend,
    bucket: &str,
    headers: &HeaderMap,
) -> S3Result<HttpResponse> {
    let bad_request = |text| errors::custom("BadRequest", StatusCode::BAD_REQUEST, text);
    let forbidden = |text| errors::custom("AccessForbidden", StatusCode::FORBIDDEN, text);
    let (Some(origin), Some(method)) = (
        text(headers, ORIGIN),
        text(headers, ACCESS_CONTROL_REQUEST_METHOD),
    ) else {
        return Err(bad_request(
            "A preflight request needs the Origin and Access-Control-Request-Method headers",
        ));
    };
    let names: Vec<&str> = (headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS).iter())
        .flat_map(|list| list.to_str().unwrap_or_default().split(','))
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .take(REQUEST_HEADERS_MAX + 1)
        .collect();
    if names.len() > REQUEST_HEADERS_MAX {
        return Err(bad_request(
            "Access-Control-Request-Headers names too many headers",
        ));
    }
    let root = backend
        .view
        .wait_fresh()
        .await
        .map_err(errors::stale_view)?;
    let bucket = root
        .buckets
        .get(bucket)
        .ok_or_else(errors::no_such_bucket)?;
    let rules = backend.config::<Rules>(bucket)?;
    let rules = rules.ok_or_else(|| forbidden("CORS is not enabled for this bucket"))?;
    let rule = rules.find(origin, method, &names).ok_or_else(|| {
        forbidden("No CORS rule of the bucket allows this origin, method and set of headers")
    })?;
    let mut response = HttpResponse::new(s3s::Body::empty());
    let headers = response.headers_mut();
    add(headers, VARY, VARIES_BY);
    add(headers, ACCESS_CONTROL_ALLOW_HEADERS, &names.join(", "));
    add_grant(headers, rule, origin);
    Ok(response)
}

/// The CORS headers of the response to any request other than a preflight, including errors.
pub(crate) fn response_headers(
    backend: &Backend,
    bucket: &str,
    method: &Method,
    request: &HeaderMap,
) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(origin) = text(request, ORIGIN).filter(|_| method != Method::OPTIONS)
        && let Some(bucket) = backend.view.root().buckets.get(bucket)
        && let Ok(Some(rules)) = backend.config::<Rules>(bucket)
    {
        add(&mut headers, VARY, VARIES_BY);
        // As in S3, this header takes the place of the method on any request.
        let method = text(request, ACCESS_CONTROL_REQUEST_METHOD).unwrap_or(method.as_str());
        if let Some(rule) = rules.find(origin, method, &[]) {
            add_grant(&mut headers, rule, origin);
        }
    }
    headers
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketCorsInput,
) -> S3Result<S3Response<GetBucketCorsOutput>> {
    let Some(rules) = backend.latest_config::<Rules>(context.bucket()?).await? else {
        let text = "The bucket has no CORS configuration";
        return Err(errors::custom(
            "NoSuchCORSConfiguration",
            StatusCode::NOT_FOUND,
            text,
        ));
    };
    Ok(rules.to_xml()?.replacing(Default::default()))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketCorsInput,
) -> S3Result<S3Response<PutBucketCorsOutput>> {
    let document = Rules::from_xml(&context.extras.body)?.to_xml()?;
    backend.put_config(context, Rules::KIND, document.0).await?;
    Ok(S3Response::new(PutBucketCorsOutput {}))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketCorsInput,
) -> S3Result<S3Response<DeleteBucketCorsOutput>> {
    backend.delete_config(context, Rules::KIND).await?;
    Ok(S3Response::new(DeleteBucketCorsOutput {}))
}
