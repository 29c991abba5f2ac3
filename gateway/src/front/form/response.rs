//! The response to a stored form: a redirect, or the status that the form asks for.

use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::{HeaderValue, StatusCode, Uri};
use s3s::dto::PutObjectOutput;
use s3s::{HttpResponse, S3Response, S3Result};

use crate::front::form::parser::Fields;
use crate::front::request::{Head, uri};
use crate::front::s3::errors;

/// Builds the response. `fields` includes `bucket` and `key`.
pub(super) fn success(
    head: &Head,
    fields: &Fields,
    stored: S3Response<PutObjectOutput>,
) -> S3Result<HttpResponse> {
    let field = |name: &str| fields.get(name).map_or("", String::as_str);
    let output = stored.output;
    let etag = output.e_tag.as_ref().map_or("", |etag| etag.value());
    let etag = format!("\"{etag}\"");
    let object = [field("bucket"), field("key"), &etag];
    let mut location = head.url_of(field("key"));
    let mut response = HttpResponse::new(s3s::Body::empty());
    *response.headers_mut() = stored.headers;
    let targets = ["success_action_redirect", "redirect"];
    let target = targets
        .iter()
        .find_map(|name| redirect(field(name), object));
    *response.status_mut() = match (target, field("success_action_status")) {
        (Some(target), _) => {
            location = target;
            StatusCode::SEE_OTHER
        }
        (None, "200") => StatusCode::OK,
        (None, "201") => {
            *response.body_mut() = document(&location, object)?.into();
            let xml = HeaderValue::from_static("application/xml");
            response.headers_mut().insert(CONTENT_TYPE, xml);
            StatusCode::CREATED
        }
        (None, _) => StatusCode::NO_CONTENT,
    };
    for (name, value) in [
        (LOCATION.as_str(), Some(location)),
        (ETAG.as_str(), Some(etag)),
        ("x-amz-version-id", output.version_id),
        ("x-amz-checksum-crc32", output.checksum_crc32),
        ("x-amz-checksum-crc32c", output.checksum_crc32c),
        ("x-amz-checksum-crc64nvme", output.checksum_crc64nvme),
        ("x-amz-checksum-sha1", output.checksum_sha1),
        ("x-amz-checksum-sha256", output.checksum_sha256),
    ] {
        if let Some(Ok(value)) = value.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
            response.headers_mut().insert(name, value);
        }
    }
    Ok(response)
}

/// `target` with the bucket, key and ETag in its query; `None` unless it is an HTTP or HTTPS URL.
fn redirect(target: &str, [bucket, key, etag]: [&str; 3]) -> Option<String> {
    HeaderValue::from_bytes(target.as_bytes()).ok()?;
    let (url, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
    let parsed = Uri::try_from(url).ok()?;
    if !matches!(parsed.scheme_str(), Some("http" | "https")) {
        return None;
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    let [key, etag] = [key, etag].map(uri::encode_path);
    Some(format!(
        "{url}{separator}bucket={bucket}&key={key}&etag={etag}{fragment}"
    ))
}

/// The body of a 201 response, which has no XML namespace.
fn document(location: &str, [bucket, key, etag]: [&str; 3]) -> S3Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut xml = s3s::xml::Serializer::new(&mut bytes);
    let written = xml.decl().and_then(|()| {
        xml.element("PostResponse", |xml| {
            xml.content("Location", location)?;
            xml.content("Bucket", bucket)?;
            xml.content("Key", key)?;
            xml.content("ETag", etag)
        })
    });
    written.map_err(|error| errors::internal("failed to serialize the response", error))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_its_query_and_fragment_and_escapes_the_key() {
        assert_eq!(
            redirect("https://example.com/done?a=1#top", ["b", "x&y #", "\"e\""]).unwrap(),
            "https://example.com/done?a=1&bucket=b&key=x%26y%20%23&etag=%22e%22#top"
        );
    }

    #[test]
    fn only_a_web_address_is_a_redirect() {
        for target in ["", "/done", "javascript://a/b", "http://a/#\r\nb: c"] {
            assert_eq!(redirect(target, ["b", "k", "e"]), None, "{target}");
        }
    }
}
