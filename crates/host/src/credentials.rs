//! Secrets: the root credentials of S3 and the admin API, and the token of the cluster.

mod assignments;

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use enfilade_meta::env::Env;
use enfilade_placement::ClusterId;
use serde::{Deserialize, Serialize};

use crate::files::{self, Secrecy};

/// The file in a state folder with the root credentials that its process uses, if they have come
/// from its cluster.
pub const CREDENTIALS_FILE: &str = "credentials";

/// Names the root user.
pub const USER_VARIABLE: &str = "ENFILADE_ROOT_USER";

/// Holds the root user's password.
pub const PASSWORD_VARIABLE: &str = "ENFILADE_ROOT_PASSWORD";

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The root user: S3 access key and secret key, and user and password of the admin API.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCredentials {
    /// The access key.
    pub user: String,
    /// The secret key.
    pub password: String,
}

impl fmt::Debug for RootCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCredentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl RootCredentials {
    /// Validates that S3 and HTTP authentication can carry the credentials.
    ///
    /// # Errors
    /// When their length is out of range, or they contain unsupported characters.
    pub fn new(user: String, password: String) -> Result<Self> {
        let printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(
            (3..=128).contains(&user.len()) && printable(&user) && !user.contains([':', '/', ',']),
            "the root user must be 3 to 128 printable ASCII characters without ':', '/' and ','"
        );
        ensure!(
            (8..=128).contains(&password.len()) && printable(&password),
            "the root password must be 8 to 128 printable ASCII characters, without spaces"
        );
        Ok(Self { user, password })
    }

    /// Generates random credentials.
    pub fn generate(env: &Env) -> Self {
        let draw = |len: usize| -> String {
            let sign = |_| char::from(ALPHABET[(env.random.next_u64() >> 58) as usize]);
            (0..len).map(sign).collect()
        };
        Self {
            user: format!("root{}", draw(12).replace(['-', '_'], "x")),
            password: draw(40),
        }
    }

    /// Reads the credentials from the environment; `None` if neither variable is set.
    ///
    /// # Errors
    /// When only one variable is set, or the values are invalid.
    pub fn from_environment() -> Result<Option<Self>> {
        let get = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match (get(USER_VARIABLE), get(PASSWORD_VARIABLE)) {
            (None, None) => Ok(None),
            (Some(user), Some(password)) => Self::new(user, password).map(Some),
            (Some(_), None) => bail!("{USER_VARIABLE} is set, but {PASSWORD_VARIABLE} is not"),
            (None, Some(_)) => bail!("{PASSWORD_VARIABLE} is set, but {USER_VARIABLE} is not"),
        }
    }

    /// Reads the credentials from a file of `NAME=value` lines; `None` if it does not exist.
    ///
    /// # Errors
    /// When the file cannot be read or lacks one of the two variables.
    pub fn from_file(path: &Path) -> Result<Option<Self>> {
        let Some(text) = files::read_if_there(path)? else {
            return Ok(None);
        };
        let credentials = Self::parse(&text).with_context(|| path.display().to_string());
        credentials.map(Some)
    }

    fn parse(text: &str) -> Result<Self> {
        Self::new(
            variable(text, USER_VARIABLE)?,
            variable(text, PASSWORD_VARIABLE)?,
        )
    }

    /// Reads the credentials from the environment, falling back to the file.
    ///
    /// # Errors
    /// When they are missing or invalid.
    pub fn find(path: &Path) -> Result<Self> {
        if let Some(credentials) = Self::from_environment()? {
            return Ok(credentials);
        }
        ensure!(
            !path.as_os_str().is_empty(),
            "no credentials: set {USER_VARIABLE} and {PASSWORD_VARIABLE}, or set credentials_file \
             in the configuration"
        );
        Self::from_file(path)?.ok_or_else(|| {
            anyhow!(
                "no credentials: set {USER_VARIABLE} and {PASSWORD_VARIABLE}, or pass the \
                 cluster's folder with --data ({} does not exist)",
                path.display()
            )
        })
    }

    /// Writes the credentials as `NAME=value` lines. A shell can source generated ones.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        let Self { user, password } = self;
        let text = format!("{USER_VARIABLE}={user}\n{PASSWORD_VARIABLE}={password}\n");
        files::replace(path, text.as_bytes(), Secrecy::Secret)
    }
}

/// The value of a variable in a credentials file. No error quotes the file: it holds secrets.
fn variable(text: &str, name: &str) -> Result<String> {
    let assigned = |(number, line)| {
        let (found, value) = assignments::split(line)?;
        (found == name).then_some((number, line, value))
    };
    let all: Vec<(usize, &str, &str)> = assignments::lines(text).filter_map(assigned).collect();
    // With duplicates, version 1 takes the first plain `NAME=` line, and a shell the last line.
    let prefix = format!("{name}=");
    let plain = all.iter().find(|(_, line, _)| line.starts_with(&prefix));
    let Some((number, _, value)) = plain.or(all.last()) else {
        bail!("the file lacks {name}: add a line {name}=VALUE");
    };
    if all.iter().any(|(_, _, other)| other != value) {
        tracing::warn!(
            name,
            used_line = number,
            "the credentials file sets a variable more than once"
        );
    }
    assignments::value(value).with_context(|| {
        format!("line {number}: the value of {name} contains a space, or other text follows it")
    })
}

/// The secret that admits a process to a cluster: the cluster id, and the credential with which
/// processes authenticate to each other (PROTOCOLS 10).
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub cluster: ClusterId,
    pub credential: String,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl Token {
    /// Generates the id and credential of a new cluster.
    pub fn generate(env: &Env) -> Self {
        let credential = format!(
            "{:032x}{:032x}",
            env.random.next_u128(),
            env.random.next_u128()
        );
        Self {
            cluster: ClusterId::new(env.random.next_u128()),
            credential,
        }
    }

    /// The text form, `CLUSTER.SECRET`.
    pub fn text(&self) -> String {
        format!("{}.{}", self.cluster, self.credential)
    }

    /// Reads a token file; `None` if it does not exist.
    ///
    /// # Errors
    /// When the file contains no valid token.
    pub fn from_file(path: &Path) -> Result<Option<Self>> {
        let Some(text) = files::read_if_there(path)? else {
            return Ok(None);
        };
        text.parse()
            .with_context(|| path.display().to_string())
            .map(Some)
    }

    /// Writes the token to a file that only its owner can read.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        files::replace(
            path,
            format!("{}\n", self.text()).as_bytes(),
            Secrecy::Secret,
        )
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    /// Reads a token, alone or assigned to any name, with the syntax of a credentials file.
    fn from_str(text: &str) -> Result<Self> {
        const FORM: &str = "not a cluster token: expected CLUSTER.SECRET, as `enfilade cluster \
                            token` prints it";
        let mut lines = assignments::lines(text);
        let (_, line) = lines.next().context("not a cluster token: it is empty")?;
        if let Some((number, _)) = lines.next() {
            bail!("not a cluster token: expected one line, but line {number} has more text");
        }
        let value = assignments::split(line).map_or(line, |(_, value)| value);
        let value = assignments::value(value).context(FORM)?;
        let (cluster, credential) = value.split_once('.').context(FORM)?;
        let fit = credential.len() >= 32 && credential.bytes().all(|b| b.is_ascii_hexdigit());
        ensure!(fit, FORM);
        let cluster = cluster.parse().ok().context(FORM)?;
        Ok(Self {
            cluster,
            credential: credential.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_credentials_are_fit_and_read_back_from_their_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("credentials");
        assert_eq!(RootCredentials::from_file(&path).unwrap(), None);
        let made = RootCredentials::generate(&Env::seeded(1));
        RootCredentials::new(made.user.clone(), made.password.clone()).unwrap();
        made.write(&path).unwrap();
        assert_eq!(
            RootCredentials::from_file(&path).unwrap(),
            Some(made.clone())
        );
        assert!(!format!("{made:?}").contains(&made.password));
    }

    #[test]
    fn credentials_files_are_read_in_the_forms_of_a_shell() {
        for (line, password) in [
            (r#"P="pass-word""#, "pass-word"),
            ("export P='pass-word'", "pass-word"),
            ("  P = pass-word \t", "pass-word"),
            ("P=pass-word # the old one expired", "pass-word"),
            (r#"declare -x P="pass#word"; # note"#, "pass#word"),
            (r#"P="a\"b\\c\$d\e""#, r#"a"b\c$d\e"#),
            (r"P='it'\''s-a-$ecret'", "it's-a-$ecret"),
            ("# P=commented\r\n\r\nP=pass-word", "pass-word"),
            ("P_OLD=other-word\rP=pass-word", "pass-word"),
            ("export P=first-word\nexport P=last-word", "last-word"),
            // These mean what they meant to the first release.
            (r#"P=#a"b'c\d$e=;"#, r#"#a"b'c\d$e=;"#),
            (r#"P="unbalanced"#, r#""unbalanced"#),
            (r#"P="pass"word"#, r#""pass"word"#),
            ("P=first-word\nP=last-word", "first-word"),
        ] {
            let line = line.replace('P', PASSWORD_VARIABLE);
            let text = format!("\u{feff}export {USER_VARIABLE}=\"root\"\r\n{line}\r\n");
            let read = RootCredentials::parse(&text).unwrap();
            assert_eq!((&*read.user, &*read.password), ("root", password), "{line}");
        }
        let text = format!("{USER_VARIABLE}=root\n{PASSWORD_VARIABLE}='top secret'\n");
        let error = format!("{:#}", RootCredentials::parse(&text).unwrap_err());
        assert!(
            error.contains("line 2") && !error.contains("secret"),
            "{error}"
        );
    }

    #[test]
    fn token_files_are_read_in_the_forms_of_a_shell() {
        let token = Token::generate(&Env::seeded(2));
        let read = |form: &str| form.replace('%', &token.text()).parse::<Token>();
        for form in [
            "\u{feff}%\r\n",
            " \"%\" ",
            "# production\n\n'%' # note\n",
            "export ENFILADE_NODE_TOKEN=\"%\"",
            "token = '%'",
        ] {
            assert_eq!(read(form).unwrap(), token, "{form}");
        }
        assert!(read("%\n%").unwrap_err().to_string().contains("line 2"));
    }

    #[test]
    fn unfit_credentials_are_refused() {
        let fit = |user: &str, password: &str| {
            RootCredentials::new(user.to_owned(), password.to_owned()).is_ok()
        };
        assert!(fit("root", "long-enough"));
        assert!(!fit("ro", "long-enough") && !fit("ro:ot", "long-enough"));
        assert!(
            !fit("root", "short") && !fit("root", "with a space") && !fit("r\u{f6}ot", "12345678")
        );
    }

    #[test]
    fn a_token_reads_back_and_nonsense_is_refused() {
        let token = Token::generate(&Env::seeded(2));
        assert_eq!(token.text().parse::<Token>().unwrap(), token);
        for text in [
            "",
            ".",
            "12.34",
            &token.text()[..40],
            &format!("{}.zz", token.cluster),
        ] {
            assert!(text.parse::<Token>().is_err(), "{text}");
        }
    }
}
