//! Keeps the tokens that services put into the path or the query of a webhook's URL secret.

use enfilade_crypto::Keyring;
use enfilade_remote::{Endpoint, Location, RemoteError};

use super::Remote;

/// Stands for the secret end of a URL.
const MARK: &str = "...";

/// The longest part of a path that counts as a word.
const WORD_LEN_MAX: usize = 15;

/// A URL without credentials, up to its query or the first part of its path that is not a word.
pub fn abridged(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let (rest, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    let mut parts = rest.split('/');
    let host = parts.next().and_then(|host| host.rsplit('@').next());
    let mut shown = format!("{scheme}://{}", host.unwrap_or_default());
    for part in parts {
        let word = part
            .strip_suffix(|c: char| c.is_ascii_digit())
            .unwrap_or(part);
        let is_plain = |c: char| c.is_ascii_lowercase() || "-_.".contains(c);
        if word.len() > WORD_LEN_MAX || !word.chars().all(is_plain) {
            return format!("{shown}/{MARK}");
        }
        shown.extend(["/", part]);
    }
    match query {
        "" => shown,
        _ => format!("{shown}?{MARK}"),
    }
}

impl Remote {
    /// Replaces its location. An abridged URL, as it is shown, keeps the stored one.
    pub fn set_location(&mut self, location: Location) {
        if location != self.endpoint.location {
            (self.endpoint.location, self.sealed_url) = (location, None);
        }
    }

    /// Seals the URL of a webhook, if a part of it may be a token. Returns whether it did.
    pub fn seal_url(&mut self, keyring: &Keyring) -> Result<bool, RemoteError> {
        let context = self.url_context();
        let Location::Webhook(url) = &mut self.endpoint.location else {
            return Ok(false);
        };
        if self.sealed_url.is_some() || abridged(url) == *url {
            return Ok(false);
        }
        let sealed = keyring.seal(&context, url.as_bytes());
        let failed = |error| RemoteError::Unavailable(format!("cannot store the URL: {error}"));
        self.sealed_url = Some(hex::encode(sealed.map_err(failed)?));
        *url = abridged(url);
        Ok(true)
    }

    /// Its address, with the whole URL.
    pub(super) fn unsealed_endpoint(&self, keyring: &Keyring) -> Result<Endpoint, RemoteError> {
        let mut endpoint = self.endpoint.clone();
        if let Some(sealed) = &self.sealed_url {
            let url = keyring.open(
                &self.url_context(),
                &hex::decode(sealed).unwrap_or_default(),
            );
            let name = &self.name;
            let failed =
                |it| RemoteError::Unavailable(format!("cannot read the URL of {name}: {it}"));
            endpoint.location =
                Location::Webhook(String::from_utf8_lossy(&url.map_err(failed)?).into());
        }
        Ok(endpoint)
    }

    fn url_context(&self) -> Vec<u8> {
        [&self.context()[..], b"/url"].concat()
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::residency::RemoteId;

    use super::*;
    use crate::store::remotes::RemoteKind;

    #[test]
    fn a_token_in_a_path_or_a_query_is_stored_only_sealed() {
        let keyring = Keyring::ephemeral();
        for (url, shown) in [
            (
                "http://host:1/api/v2/s3-events/",
                "http://host:1/api/v2/...",
            ),
            (
                "http://host:1/api/v2/events/",
                "http://host:1/api/v2/events/",
            ),
            (
                "https://host/services/T0K3N/more",
                "https://host/services/...",
            ),
            ("https://host/hook?sig=T0K3N", "https://host/hook?..."),
        ] {
            let endpoint = Endpoint::from(url.parse::<Location>().unwrap());
            let mut remote = Remote::new(RemoteId(1), "a", RemoteKind::Webhook, endpoint.clone());
            assert_eq!(remote.seal_url(&keyring).unwrap(), url != shown);
            assert!(
                !String::from_utf8(remote.encode())
                    .unwrap()
                    .contains("T0K3N")
            );
            assert_eq!(remote.endpoint.location.to_string(), shown);
            remote.set_location(shown.parse().unwrap());
            assert!(!remote.seal_url(&keyring).unwrap());
            assert_eq!(remote.unsealed_endpoint(&keyring).unwrap(), endpoint);
        }
        assert_eq!(abridged("http://user:T0K3N@host"), "http://host");
    }
}
