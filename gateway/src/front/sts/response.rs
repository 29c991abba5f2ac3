//! The XML documents of STS, which differ from those of S3.

use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use s3s::{HttpResponse, S3Error, S3ErrorCode};

const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// A refused request.
#[derive(Debug)]
pub(super) struct StsError {
    status: StatusCode,
    pub(super) code: String,
    message: String,
}

impl StsError {
    /// An error with status 400.
    pub(super) fn new(code: &str, message: impl Into<String>) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            code: code.to_owned(),
            message: message.into(),
        }
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(super) fn validation(message: impl Into<String>) -> Self {
        Self::new("ValidationError", message)
    }

    pub(super) fn denied(message: impl Into<String>) -> Self {
        Self::new("AccessDenied", message).with_status(StatusCode::FORBIDDEN)
    }

    pub(super) fn invalid_token(cause: &str) -> Self {
        let message = format!("The web identity token is not valid: {cause}");
        Self::new("InvalidIdentityToken", message)
    }

    pub(super) fn expired_token() -> Self {
        let message = "The web identity token has expired. Get a new one from its issuer";
        Self::new("ExpiredTokenException", message)
    }

    pub(super) fn into_response(self) -> HttpResponse {
        let side = match self.status.is_server_error() {
            true => "Receiver",
            false => "Sender",
        };
        let fields = [
            element("Type", side),
            element("Code", &self.code),
            element("Message", &self.message),
        ];
        respond(self.status, "ErrorResponse", &group("Error", &fields))
    }
}

impl From<S3Error> for StsError {
    fn from(error: S3Error) -> Self {
        let message = error.message().unwrap_or_default();
        let (code, status) = match error.code() {
            S3ErrorCode::InvalidAccessKeyId | S3ErrorCode::InvalidToken => {
                ("InvalidClientTokenId", Some(StatusCode::FORBIDDEN))
            }
            S3ErrorCode::ExpiredToken => ("ExpiredToken", Some(StatusCode::FORBIDDEN)),
            code => (code.as_str(), error.status_code()),
        };
        Self::new(code, message).with_status(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
    }
}

/// An element with text. Characters that XML cannot represent are replaced.
pub(super) fn element(name: &str, text: &str) -> String {
    let is_illegal = |one: char| one.is_control() || matches!(one, '\u{fffe}' | '\u{ffff}');
    let text = quick_xml::escape::escape(text).replace(is_illegal, "\u{fffd}");
    format!("<{name}>{text}</{name}>")
}

/// An element with other elements.
pub(super) fn group(name: &str, children: &[String]) -> String {
    format!("<{name}>{}</{name}>", children.concat())
}

/// The response to a successful action.
pub(super) fn success(action: &str, result: &[String]) -> HttpResponse {
    let result = group(&format!("{action}Result"), result);
    respond(StatusCode::OK, &format!("{action}Response"), &result)
}

fn respond(status: StatusCode, root: &str, content: &str) -> HttpResponse {
    let body = format!("<{root} xmlns=\"{NAMESPACE}\">{content}</{root}>");
    let mut response = HttpResponse::new(body.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
