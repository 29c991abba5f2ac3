//! Reads credentials from the files that cloud consoles and other S3 tools write.
//!
//! No error quotes the file.

use anyhow::{Result, bail, ensure};
use enfilade_remote::Credentials;
use serde_json::Value;

/// Field names, in lower case and without punctuation.
const ACCESS_KEY: &str = "accesskey accesskeyid awsaccesskeyid enfiladetieraccesskey account \
                          accountname azurestorageaccount azurestorageaccountname";
const SECRET_KEY: &str = "secretkey secretaccesskey awssecretaccesskey enfiladetiersecretkey key \
                          accountkey azurestoragekey azurestorageaccountkey sas sastoken \
                          azurestoragesastoken";
const SESSION_TOKEN: &str = "sessiontoken awssessiontoken";

type Fields = Vec<(String, String)>;

/// Parses a key pair, or the JSON key of a Google service account.
pub fn keys(text: &str) -> Result<Credentials> {
    let text = text.trim_matches(is_padding);
    let fields = if text.starts_with('{') {
        let json: Value = serde_json::from_str(text)
            .map_err(|error| anyhow::anyhow!("it is not valid JSON, at line {}", error.line()))?;
        if json["type"] == "service_account" {
            return Ok(Credentials::Secret(json.to_string()));
        }
        json_fields(&json)
    } else {
        let lines = lines(text);
        table_fields(&lines).unwrap_or_else(|| line_fields(&lines))
    };
    ensure!(
        value(&fields, SESSION_TOKEN)?.is_none(),
        "it holds temporary credentials, which expire; use permanent keys or --ambient-credentials"
    );
    match (value(&fields, ACCESS_KEY)?, value(&fields, SECRET_KEY)?) {
        (Some(access_key), Some(secret_key)) => pair(access_key, secret_key),
        (Some(_), None) => bail!("it has no secret key; add the line `secret_key = ...`"),
        (None, Some(_)) => bail!("it has no access key; add the line `access_key = ...`"),
        (None, None) => bail!("expected the lines `access_key = ...` and `secret_key = ...`"),
    }
}

/// Checks a key pair for the characters that copying from a document adds.
pub fn pair(access_key: &str, secret_key: &str) -> Result<Credentials> {
    let [access_key, secret_key] = [access_key, secret_key].map(|key| key.trim_matches(is_padding));
    for (key, name) in [(access_key, "access"), (secret_key, "secret")] {
        ensure!(
            !key.is_empty() && key.chars().all(|c| c.is_ascii_graphic() || c == ' '),
            "the {name} key is empty, or has characters outside printable ASCII"
        );
    }
    Ok(Credentials::Keys {
        access_key: access_key.to_owned(),
        secret_key: secret_key.to_owned(),
    })
}

/// Parses the bearer token of a webhook.
pub(super) fn token(text: &str) -> Result<Credentials> {
    let token = text.trim_matches(is_padding);
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    ensure!(
        !token.is_empty() && token.chars().all(|c| c.is_ascii_graphic()),
        "expected only the bearer token, on one line"
    );
    Ok(Credentials::Secret(token.to_owned()))
}

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}' | '\u{1a}' | '\0')
}

/// The lines that are neither empty nor comments.
fn lines(text: &str) -> Vec<&str> {
    let all = text
        .split(['\n', '\r'])
        .map(|line| line.trim_matches(is_padding));
    let is_blank = |line: &str| line.chars().all(|c| ",;\t\" ".contains(c));
    all.filter(|line| !is_blank(line) && !line.starts_with(['#', ';', '`']))
        .collect()
}

fn normal(name: &str) -> String {
    let name = name.strip_prefix("export ").unwrap_or(name);
    let letters = name.chars().filter(char::is_ascii_alphanumeric);
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

fn is_one_of(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// Removes quotes, or a trailing comment.
fn unquoted(value: &str) -> String {
    let value = value.trim_matches(is_padding);
    for quote in ['"', '\''] {
        if let Some((inner, _)) = value
            .strip_prefix(quote)
            .and_then(|rest| rest.rsplit_once(quote))
        {
            return inner.to_owned();
        }
    }
    let ends = [" #", "\t#", " ;"]
        .into_iter()
        .filter_map(|mark| value.find(mark));
    value[..ends.min().unwrap_or(value.len())]
        .trim_end()
        .to_owned()
}

fn json_fields(json: &Value) -> Fields {
    let members = json.as_object().into_iter().flatten();
    let fields = members.flat_map(|(name, value)| match value {
        Value::String(text) => vec![(normal(name), text.clone())],
        nested => json_fields(nested),
    });
    fields.collect()
}

/// The CSV file of the AWS console: a header that names both keys, then their values.
fn table_fields(lines: &[&str]) -> Option<Fields> {
    (0..lines.len()).find_map(|at| {
        [',', ';', '\t', '|'].into_iter().find_map(|separator| {
            let header: Vec<String> = lines[at].split(separator).map(normal).collect();
            let has = |names| header.iter().any(|name| is_one_of(names, name));
            (has(ACCESS_KEY) && has(SECRET_KEY)).then(|| {
                let rows = lines[at + 1..].iter().map(|row| row.split(separator));
                let cells = rows.flat_map(|row| header.iter().cloned().zip(row.map(unquoted)));
                cells.collect()
            })
        })
    })
}

/// `NAME = VALUE` or `NAME: VALUE` lines, an Azure connection string, or `ACCESS:SECRET`.
fn line_fields(lines: &[&str]) -> Fields {
    let field = |text: &str| {
        let (name, value) = text.split_once(['=', ':'])?;
        Some((normal(name), unquoted(value)))
    };
    match lines {
        [line] if line.contains("AccountKey=") => line.split(';').filter_map(field).collect(),
        [line] => match line.split_once(':') {
            Some((access, secret))
                if !line.contains(' ')
                    && !access.contains('=')
                    && !is_one_of(ACCESS_KEY, &normal(access)) =>
            {
                let names = ["accesskey", "secretkey"].map(str::to_owned);
                names
                    .into_iter()
                    .zip([access, secret].map(str::to_owned))
                    .collect()
            }
            _ => field(line).into_iter().collect(),
        },
        _ => lines.iter().copied().filter_map(field).collect(),
    }
}

/// The only value of the fields with one of the `names`.
fn value<'a>(fields: &'a Fields, names: &str) -> Result<Option<&'a str>> {
    // `enfilade key add --json` prints an account besides the key, so the first name has priority.
    let named = |wanted| fields.iter().any(|(name, _)| name == wanted);
    let shadowed = |name: &str| name == "account" && named("accesskey");
    let mut values = fields
        .iter()
        .filter(|(name, value)| is_one_of(names, name) && !value.is_empty() && !shadowed(name))
        .map(|(_, value)| value.as_str());
    let first = values.next();
    ensure!(
        values.all(|other| Some(other) == first),
        "it holds several keys; copy one profile or row to a file of its own"
    );
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_other_tools_give_the_same_keys() {
        let expected = pair("AKIA1", "s3/c+r:et==").unwrap();
        for text in [
            "access_key = AKIA1\nsecret_key = s3/c+r:et==\n",
            "[default]\r\naws_access_key_id=AKIA1 # cold\r\naws_secret_access_key=s3/c+r:et==\r\n",
            "export AWS_ACCESS_KEY_ID='AKIA1'\nexport AWS_SECRET_ACCESS_KEY=\"s3/c+r:et==\"",
            "accessKey: AKIA1\nsecretKey: s3/c+r:et==",
            "AKIA1:s3/c+r:et==\n",
            "Access key ID,Secret access key\nAKIA1,s3/c+r:et==\n",
            "Keys;;\n\"User\";\"Access key ID\";\"Secret access key\"\nann;AKIA1;s3/c+r:et==\n;;\n",
            r#"{"AccessKey": {"AccessKeyId": "AKIA1", "SecretAccessKey": "s3/c+r:et=="}}"#,
            r#"{"account": "team", "access_key": "AKIA1", "secret_key": "s3/c+r:et=="}"#,
            "DefaultEndpointsProtocol=https;AccountName=AKIA1;AccountKey=s3/c+r:et==;Suffix=x",
        ] {
            assert_eq!(keys(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn unclear_files_are_refused_without_being_quoted() {
        for (text, cause) in [
            ("", "expected the lines"),
            ("hunter2", "expected the lines"),
            ("secret_key = hunter2", "no access key"),
            ("{\"secret_key\": hunter2}", "not valid JSON"),
            ("access_key=a\nsecret_key=“hunter2”", "printable ASCII"),
            (
                "access_key=a\nsecret_key=b\nsession_token=hunter2",
                "temporary",
            ),
            (
                "[a]\naccess_key=a\nsecret_key=hunter2\n[b]\naccess_key=b",
                "several",
            ),
        ] {
            let error = keys(text).unwrap_err().to_string();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
        assert!(token("one\ntwo").is_err());
        assert_eq!(
            token("Bearer t\r\n").unwrap(),
            Credentials::Secret("t".into())
        );
    }
}
