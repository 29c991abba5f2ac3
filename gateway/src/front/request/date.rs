//! Dates in headers.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

/// Parses the three date formats of HTTP (RFC 9110, 5.6.7), and RFC 2822 dates with a numeric zone.
pub(crate) fn parse(text: &str) -> Option<OffsetDateTime> {
    let text = &text.trim().replace(" UTC", " GMT");
    match httpdate::parse_http_date(text) {
        Ok(time) => Some(time.into()),
        Err(_) => OffsetDateTime::parse(text, &Rfc2822).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_http_date_format_is_parsed_and_nothing_else() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 UTC",
            "Sun Nov  6 08:49:37 1994",
            "Sun, 06 Nov 1994 08:49:37 -0000",
            "Sun, 6 Nov 1994 09:49:37 +0100",
        ] {
            assert_eq!(parse(text).unwrap().unix_timestamp(), 784_111_777, "{text}");
        }
        for text in ["", "0", "-1", "1994-11-06T08:49:37Z", "yesterday"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
