//! Spells the names of HTTP/1 response headers as S3 does. Clients such as htslib and HDF5 compare
//! them case-sensitively.
//!
//! hyper takes spellings from a private extension, which only its parser creates. Its title case
//! is no substitute: it writes `Etag`, and changes the names of user metadata.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;

use futures::FutureExt as _;
use http::{Extensions, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

/// A request with every standard header that the gateway or hyper puts into a response. The parser
/// skips a `Content-Length` that follows `Transfer-Encoding`.
const TEMPLATE: &str = "PUT / HTTP/1.1\r\n\
    Accept-Ranges:\r\n\
    Access-Control-Allow-Credentials:\r\n\
    Access-Control-Allow-Headers:\r\n\
    Access-Control-Allow-Methods:\r\n\
    Access-Control-Allow-Origin:\r\n\
    Access-Control-Expose-Headers:\r\n\
    Access-Control-Max-Age:\r\n\
    Allow:\r\n\
    Cache-Control:\r\n\
    Connection: close\r\n\
    Content-Disposition:\r\n\
    Content-Encoding:\r\n\
    Content-Language:\r\n\
    Content-Length: 0\r\n\
    Content-Range:\r\n\
    Content-Type:\r\n\
    Date:\r\n\
    ETag:\r\n\
    Expires:\r\n\
    Last-Modified:\r\n\
    Location:\r\n\
    Retry-After:\r\n\
    Server:\r\n\
    Trailer:\r\n\
    Transfer-Encoding: chunked\r\n\
    Vary:\r\n\r\n";

thread_local! {
    /// One for each thread, so that cores do not contend for the reference count of the names.
    static SPELLINGS: Extensions = parse_template();
}

/// Replaces the extensions of a finished response. Names outside [`TEMPLATE`] stay in lower case.
pub(super) fn apply<B>(mut response: Response<B>) -> Response<B> {
    *response.extensions_mut() = SPELLINGS.with(Extensions::clone);
    response
}

fn parse_template() -> Extensions {
    let parsed = Cell::new(Extensions::new());
    let service = service_fn(|request: Request<Incoming>| {
        parsed.set(request.into_parts().0.extensions);
        pending::<Result<Response<String>, Infallible>>()
    });
    let stream = tokio::io::join(TEMPLATE.as_bytes(), Vec::<u8>::new());
    // The stream is always ready, so the first poll calls the service.
    let _ = http1::Builder::new()
        .preserve_header_case(true)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service)
        .now_or_never();
    parsed.take()
}
