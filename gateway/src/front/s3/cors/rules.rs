//! The CORS configuration of a bucket.

use enfilade_meta::api::document::TypedDocument;
use http::HeaderName;
use s3s::S3Result;
use s3s::xml::{SerResult, Serializer};

use crate::front::s3::Document;
use crate::store::text::Code;
use crate::store::text::xml::Element;

const ROOT: &str = "CORSConfiguration";

/// S3's limits.
const RULES_MAX: usize = 100;
const ID_LEN_MAX: usize = 255;
const DOCUMENT_LEN_MAX: usize = 64 << 10;

const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];

#[derive(Debug, PartialEq, Eq)]
pub(in crate::front::s3) struct Rules(Vec<Rule>);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rule {
    id: Option<String>,
    /// Patterns with at most one `*`, as are `headers`.
    origins: Vec<String>,
    headers: Vec<String>,
    pub(super) methods: Vec<String>,
    pub(super) exposed: Vec<String>,
    pub(super) max_age_s: Option<u64>,
}

impl TypedDocument for Rules {
    const KIND: &'static str = "cors";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::from_xml(body).map_err(|error| error.to_string())
    }
}

impl Rules {
    pub(super) fn from_xml(xml: &[u8]) -> S3Result<Self> {
        let root = Element::parse(xml, ROOT)?;
        if !(1..=RULES_MAX).contains(&root.only(&["CORSRule"])?.child_count()) {
            return Err(root
                .malformed(format!("must have 1 to {RULES_MAX} CORSRule elements"))
                .into());
        }
        let rules = Self(
            root.all("CORSRule")
                .map(Rule::parse)
                .collect::<S3Result<_>>()?,
        );
        if rules.to_xml()?.0.len() > DOCUMENT_LEN_MAX {
            let problem = format!("exceeds {DOCUMENT_LEN_MAX} bytes");
            return Err(root.error(Code::MaxMessageLengthExceeded, problem).into());
        }
        Ok(rules)
    }

    pub(super) fn to_xml(&self) -> S3Result<Document> {
        Document::new(ROOT, |xml| {
            let mut rules = self.0.iter();
            rules.try_for_each(|rule| xml.element("CORSRule", |xml| rule.write(xml)))
        })
    }

    /// The first rule that allows this origin, this method and all these headers.
    pub(super) fn find(&self, origin: &str, method: &str, headers: &[&str]) -> Option<&Rule> {
        self.0.iter().find(|rule| {
            rule.methods.iter().any(|allowed| allowed == method)
                && matches_any(&rule.origins, origin)
                && headers.iter().all(|name| matches_any(&rule.headers, name))
        })
    }
}

/// Host names and header names are not case-sensitive.
fn matches_any(patterns: &[String], text: &str) -> bool {
    let text = text.as_bytes();
    patterns
        .iter()
        .any(|pattern| match pattern.split_once('*') {
            None => text.eq_ignore_ascii_case(pattern.as_bytes()),
            Some((start, end)) => {
                text.len() >= start.len() + end.len()
                    && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
                    && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
            }
        })
}

impl Rule {
    fn parse(rule: &Element) -> S3Result<Self> {
        rule.only(&[
            "ID",
            "AllowedOrigin",
            "AllowedMethod",
            "AllowedHeader",
            "ExposeHeader",
            "MaxAgeSeconds",
        ])?;
        let list = |name, valid: fn(&str) -> bool, problem| -> S3Result<Vec<String>> {
            let value = |item: &Element| match item.text()?.trim() {
                text if valid(text) => Ok(text.to_owned()),
                _ => Err(item.error(Code::InvalidRequest, problem).into()),
            };
            rule.all(name).map(value).collect()
        };
        let is_pattern = |text: &str| text.matches('*').count() <= 1;
        let is_name = |text: &str| HeaderName::try_from(text).is_ok() && !text.contains('*');
        let is_method = |text: &str| METHODS.contains(&text);
        let parsed = Self {
            id: rule.optional("ID", Element::string)?,
            origins: list("AllowedOrigin", is_pattern, "may have at most one wildcard")?,
            headers: list("AllowedHeader", is_pattern, "may have at most one wildcard")?,
            methods: list(
                "AllowedMethod",
                is_method,
                "must be GET, PUT, POST, DELETE or HEAD",
            )?,
            exposed: list(
                "ExposeHeader",
                is_name,
                "must be a header name without a wildcard",
            )?,
            max_age_s: rule.optional("MaxAgeSeconds", |age| age.integer_in(0..=(1 << 31) - 1))?,
        };
        if parsed.origins.is_empty() || parsed.methods.is_empty() {
            return Err(rule
                .malformed("must have an AllowedOrigin and an AllowedMethod")
                .into());
        }
        if parsed
            .id
            .as_ref()
            .is_some_and(|id| id.chars().count() > ID_LEN_MAX)
        {
            let problem = format!("has an ID of more than {ID_LEN_MAX} characters");
            return Err(rule.error(Code::InvalidArgument, problem).into());
        }
        Ok(parsed)
    }

    fn write(&self, xml: &mut Serializer<&mut Vec<u8>>) -> SerResult {
        xml.flattened_list("ID", &self.id)?;
        xml.flattened_list("AllowedOrigin", &self.origins)?;
        xml.flattened_list("AllowedMethod", &self.methods)?;
        xml.flattened_list("AllowedHeader", &self.headers)?;
        xml.flattened_list("ExposeHeader", &self.exposed)?;
        xml.flattened_list("MaxAgeSeconds", &self.max_age_s.map(|age| age.to_string()))
    }

    /// Whether only the pattern `*` admits this origin. Such a response allows no credentials.
    pub(super) fn admits_as_anyone(&self, origin: &str) -> bool {
        let mut named = self.origins.iter().filter(|pattern| *pattern != "*");
        !named.any(|pattern| matches_any(std::slice::from_ref(pattern), origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &str = "<AllowedMethod>GET</AllowedMethod>";
    const ANY: &str = "<AllowedOrigin>*</AllowedOrigin>";

    fn parse(fields: &str) -> S3Result<Rules> {
        Rules::from_xml(format!("<{ROOT}><CORSRule>{fields}</CORSRule></{ROOT}>").as_bytes())
    }

    #[test]
    fn a_rule_must_allow_the_origin_the_method_and_every_header() {
        let rules = parse(&format!(
            "<ID>a&amp;b</ID>{GET}<AllowedOrigin>https://*.a.example</AllowedOrigin>\
             <AllowedHeader>X-Amz-*</AllowedHeader><MaxAgeSeconds>5</MaxAgeSeconds>"
        ))
        .unwrap();
        assert_eq!(Rules::parse(&rules.to_xml().unwrap().0).unwrap(), rules);
        let origin = "https://www.a.example";
        assert!(rules.find(origin, "GET", &["x-amz-date"]).is_some());
        assert!(
            rules
                .find(origin, "GET", &["x-amz-date", "range"])
                .is_none()
        );
        assert!(rules.find(origin, "PUT", &[]).is_none());
        for origin in ["https://a.example", "https://www.a.example.test", "é", ""] {
            assert!(rules.find(origin, "GET", &[]).is_none(), "{origin}");
        }
        assert!(!matches_any(&["ab*ba".to_owned()], "aba"));
    }

    #[test]
    fn invalid_rules_are_refused_by_name() {
        let huge = format!(
            "<AllowedHeader>{}</AllowedHeader>",
            "h".repeat(DOCUMENT_LEN_MAX)
        );
        for (field, expected) in [
            (
                "<AllowedMethod>PATCH</AllowedMethod>",
                "AllowedMethod must be",
            ),
            (
                "<AllowedOrigin>*.*</AllowedOrigin>",
                "AllowedOrigin[2] may have",
            ),
            ("<ExposeHeader>*</ExposeHeader>", "ExposeHeader must be"),
            (
                "<ExposeHeader>a&#10;b</ExposeHeader>",
                "ExposeHeader must be",
            ),
            ("<MaxAgeSeconds>-1</MaxAgeSeconds>", "MaxAgeSeconds must be"),
            (
                "<AllowedOrigins>*</AllowedOrigins>",
                "AllowedOrigins is unknown",
            ),
            (&huge, "exceeds"),
        ] {
            let error = parse(&format!("{GET}{ANY}{field}")).unwrap_err();
            assert!(error.message().unwrap().contains(expected), "{error}");
        }
        assert!(parse(GET).is_err() && parse(ANY).is_err());
    }
}
