//! Virtual-hosted requests: `bucket.domain`. A request to any other host is path-style.

/// The domains under which buckets are hosts.
pub(crate) struct Hosts {
    domains: Vec<String>,
}

impl Hosts {
    /// Domains with or without a port, in any case.
    pub(crate) fn new(domains: &[String]) -> Self {
        let domains = domains.iter();
        let domains = domains
            .map(|domain| without_port(domain).to_ascii_lowercase())
            .collect();
        Self { domains }
    }

    /// The bucket that a `Host` header names.
    pub(crate) fn bucket(&self, host: &str) -> Option<String> {
        let name = without_port(host).to_ascii_lowercase();
        let bucket = |domain: &String| name.strip_suffix(domain.as_str())?.strip_suffix('.');
        self.domains.iter().find_map(bucket).map(str::to_owned)
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_under_a_domain_name_buckets() {
        let hosts = Hosts::new(&["s3.Example.com:9000".to_owned(), "local".to_owned()]);
        for (host, bucket) in [
            ("photos.s3.example.com:9000", Some("photos")),
            ("my.photos.S3.EXAMPLE.com", Some("my.photos")),
            ("s3.example.com", None),
            ("localhost:9000", None),
            ("other.org", None),
            ("a.local", Some("a")),
        ] {
            assert_eq!(hosts.bucket(host).as_deref(), bucket, "{host}");
        }
    }
}
