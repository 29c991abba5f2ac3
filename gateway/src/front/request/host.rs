//! Virtual-hosted requests: `bucket.domain`. A request to any other host is path-style.

/// The bucket that a `Host` header names. Both may have a port, and be in any case.
pub(super) fn bucket(host: &str, domain: &str) -> Option<String> {
    let [name, domain] = [host, domain].map(|it| without_port(it).to_ascii_lowercase());
    let bucket = name.strip_suffix(&domain)?.strip_suffix('.')?;
    Some(bucket.to_owned())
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
        let find = |host| bucket(host, "s3.Example.com:9000").or(bucket(host, "local"));
        for (host, bucket) in [
            ("photos.s3.example.com:9000", Some("photos")),
            ("my.photos.S3.EXAMPLE.com", Some("my.photos")),
            ("s3.example.com", None),
            ("localhost:9000", None),
            ("other.org", None),
            ("a.local", Some("a")),
        ] {
            assert_eq!(find(host).as_deref(), bucket, "{host}");
        }
    }
}
