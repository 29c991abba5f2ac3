//! `keyring.json`: the master keys in a state folder. Exports and peers use the same format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_crypto::{DataKey, KeyId};
use enfilade_host::files::{self, Secrecy};
use enfilade_placement::ClusterId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const VERSION: u32 = 1;

/// A master key.
#[derive(Debug, Clone)]
pub struct MasterKey {
    /// Orders keys by age, even if the metadata has been restored from an older backup.
    pub generation: u32,
    pub secret: DataKey,
}

/// Master keys by id.
pub type Keys = BTreeMap<KeyId, MasterKey>;

/// The serialized keys of a cluster. It contains secrets, so it does not implement `Debug`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct KeyFile {
    version: u32,
    cluster: String,
    keys: Vec<StoredKey>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct StoredKey {
    #[schema(value_type = String)]
    id: KeyId,
    generation: u32,
    secret: String,
}

impl KeyFile {
    pub fn new(cluster: ClusterId, keys: &Keys) -> Self {
        let stored = |(id, key): (&KeyId, &MasterKey)| StoredKey {
            id: *id,
            generation: key.generation,
            secret: hex::encode(key.secret.expose()),
        };
        let mut keys: Vec<_> = keys.iter().map(stored).collect();
        keys.sort_by_key(|key| key.generation);
        Self {
            version: VERSION,
            cluster: cluster.to_string(),
            keys,
        }
    }

    /// Parses the text of a file.
    ///
    /// # Errors
    /// Names the position or the missing field, but never quotes the text.
    pub fn parse(text: &[u8]) -> Result<Self> {
        serde_json::from_slice(text).or_else(|error| match error.to_string() {
            message if message.starts_with("missing field") => bail!(message),
            _ => bail!(
                "not a keyring file: see line {}, column {}",
                error.line(),
                error.column()
            ),
        })
    }

    /// Returns the text of the file.
    pub fn text(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    /// Returns the ids of the keys, oldest first.
    pub fn ids(&self) -> Vec<KeyId> {
        self.keys.iter().map(|key| key.id).collect()
    }

    /// Whether the file was exported from this cluster.
    pub(crate) fn belongs_to(&self, cluster: ClusterId) -> bool {
        self.cluster == cluster.to_string()
    }

    /// Makes the keys those of `cluster`, whichever cluster exported them.
    pub(crate) fn adopted_by(self, cluster: ClusterId) -> Self {
        let cluster = cluster.to_string();
        Self { cluster, ..self }
    }

    /// Returns the keys, each verified against its id.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn verify(&self, cluster: ClusterId) -> Result<Keys> {
        ensure!(
            self.version == VERSION,
            "version: {} is not supported",
            self.version
        );
        ensure!(
            self.belongs_to(cluster),
            "cluster: the keys belong to another cluster; this is cluster {cluster}"
        );
        let keys = self.keys.iter().enumerate();
        keys.map(|(at, key)| key.verify().with_context(|| format!("keys[{at}]")))
            .collect()
    }
}

impl StoredKey {
    fn verify(&self) -> Result<(KeyId, MasterKey)> {
        let secret = hex::decode(&self.secret)
            .ok()
            .and_then(|key| DataKey::from_opened(key).ok());
        let secret = secret.context("secret: expected 64 hexadecimal digits")?;
        ensure!(
            secret.id() == self.id,
            "secret: it does not match the id {}",
            self.id
        );
        let generation = self.generation;
        ensure!(
            (1..1 << 24).contains(&generation),
            "generation: {generation} is out of range"
        );
        Ok((self.id, MasterKey { generation, secret }))
    }
}

fn path(folder: &Path) -> PathBuf {
    folder.join("keyring.json")
}

/// Makes the file in `folder` contain `keys`, and returns all the keys in it. No key is ever
/// overwritten: a damaged file is kept under another name, and its intact keys are salvaged.
///
/// # Errors
/// When the file cannot be read or written, or a newer release wrote it.
pub(super) fn merge(folder: &Path, cluster: ClusterId, keys: &Keys) -> Result<Keys> {
    let path = path(folder);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => Some(bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).context(format!("cannot read {}", path.display())),
    };
    let (mut stored, intact) = match bytes {
        None => (Keys::new(), true),
        Some(bytes) => read(&path, &bytes, cluster)?,
    };
    let before = stored.len();
    for (id, key) in keys {
        stored.entry(*id).or_insert_with(|| key.clone());
    }
    if stored.len() > before || !intact {
        let text = KeyFile::new(cluster, &stored).text()?;
        files::replace(&path, text.as_bytes(), Secrecy::Secret)?;
    }
    Ok(stored)
}

/// The keys in some state folders and in an exported file. If `stores`, the folders gain the
/// latter, so that the cluster has them when it starts.
///
/// # Errors
/// When the exported file is not one of this cluster, or a folder cannot be written.
pub fn for_restore(
    folders: &[PathBuf],
    cluster: ClusterId,
    (exported, stores): (Option<&Path>, bool),
) -> Result<Vec<DataKey>> {
    let parse = |path: &Path| {
        let text = files::read_if_there(path)?.context("the file does not exist")?;
        KeyFile::parse(text.trim_start_matches('\u{feff}').as_bytes())
    };
    let load = |path: &Path| parse(path)?.verify(cluster);
    let mut keys = Keys::new();
    if let Some(file) = exported {
        let refusal = || format!("cannot use the keys in {}", file.display());
        let parsed = parse(file).with_context(refusal)?;
        ensure!(
            parsed.belongs_to(cluster),
            "{}: they belong to cluster {other}, but this is cluster {cluster}; to restore into a \
             new cluster, create it with --cluster-id {other}",
            refusal(),
            other = parsed.cluster.escape_debug()
        );
        keys = parsed.verify(cluster).with_context(refusal)?;
        for folder in folders.iter().filter(|_| stores) {
            merge(folder, cluster, &keys)?;
        }
    }
    // A process salvages a damaged keyring when it starts.
    keys.extend(
        folders
            .iter()
            .flat_map(|folder| load(&path(folder)))
            .flatten(),
    );
    Ok(keys.into_values().map(|key| key.secret).collect())
}

/// Returns the valid keys in `bytes`, and whether the file is intact. If not, it saves a copy.
fn read(path: &Path, bytes: &[u8], cluster: ClusterId) -> Result<(Keys, bool)> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let version = serde_json::from_slice(text).map_or(VERSION, |header: Header| header.version);
    ensure!(
        version <= VERSION,
        "cannot read {}: version {version} needs a newer release",
        path.display()
    );
    let (error, salvaged) = match KeyFile::parse(text) {
        Err(error) => (error, Keys::new()),
        Ok(file) => match file.verify(cluster) {
            Ok(keys) => return Ok((keys, true)),
            Err(error) => {
                let ours = file.keys.iter().filter(|_| file.belongs_to(cluster));
                (error, ours.filter_map(|key| key.verify().ok()).collect())
            }
        },
    };
    let mut names = (1..).map(|n: u32| path.with_extension(format!("damaged-{n}")));
    let is_free = |name: &PathBuf| std::fs::read(name).ok().is_none_or(|kept| kept == bytes);
    let copy = names.find(is_free).context("no free file name")?;
    files::replace(&copy, bytes, Secrecy::Secret)?;
    tracing::error!(
        file = %path.display(),
        copy = %copy.display(),
        error = format!("{error:#}"),
        "the keyring file is damaged; it is rebuilt from the other enclosures"
    );
    Ok((salvaged, false))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(7);

    fn key(generation: u8) -> Keys {
        let secret = DataKey::from_bytes([generation; 32]);
        Keys::from([(
            secret.id(),
            MasterKey {
                generation: generation.into(),
                secret,
            },
        )])
    }

    #[test]
    fn keys_accumulate_in_a_private_file() {
        let folder = tempfile::tempdir().unwrap();
        assert!(
            merge(folder.path(), CLUSTER, &Keys::new())
                .unwrap()
                .is_empty()
        );
        assert!(!path(folder.path()).exists());
        merge(folder.path(), CLUSTER, &key(1)).unwrap();
        merge(folder.path(), CLUSTER, &key(2)).unwrap();
        assert_eq!(
            merge(folder.path(), CLUSTER, &Keys::new()).unwrap().len(),
            2
        );
        let mode = fs::metadata(path(folder.path()))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_damaged_file_is_kept_and_its_intact_keys_are_salvaged() {
        let folder = tempfile::tempdir().unwrap();
        let file = path(folder.path());
        merge(
            folder.path(),
            CLUSTER,
            &key(1).into_iter().chain(key(2)).collect(),
        )
        .unwrap();
        let flipped =
            fs::read_to_string(&file)
                .unwrap()
                .replacen("010101010101", "010101010100", 1);
        fs::write(&file, &flipped).unwrap();
        assert!(
            merge(folder.path(), CLUSTER, &Keys::new())
                .unwrap()
                .keys()
                .eq(key(2).keys())
        );
        fs::write(&file, b"\xff{").unwrap();
        assert!(
            merge(folder.path(), CLUSTER, &key(3))
                .unwrap()
                .keys()
                .eq(key(3).keys())
        );
        assert_eq!(
            fs::read_to_string(file.with_extension("damaged-1")).unwrap(),
            flipped
        );
        assert_eq!(
            fs::read(file.with_extension("damaged-2")).unwrap(),
            b"\xff{"
        );
    }

    #[test]
    fn a_file_of_a_newer_release_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(path(folder.path()), r#"{"version": 2}"#).unwrap();
        let error = merge(folder.path(), CLUSTER, &key(1))
            .unwrap_err()
            .to_string();
        assert!(error.contains("newer release"), "{error}");
        assert_eq!(
            fs::read_to_string(path(folder.path())).unwrap(),
            r#"{"version": 2}"#
        );
    }

    #[test]
    fn an_error_names_the_field_and_never_the_secret() {
        let text = KeyFile::new(CLUSTER, &key(1)).text().unwrap();
        let secret = "01".repeat(32);
        for (text, named) in [
            (
                text.replace(&secret, &secret[2..]),
                "keys[0]: secret: expected",
            ),
            (
                text.replace(&secret, &format!("{}02", &secret[2..])),
                "does not match",
            ),
            (
                text.replace("\"generation\": 1", "\"generation\": 0"),
                "generation",
            ),
            (
                text.replace("\"keys\"", "\"other\""),
                "missing field `keys`",
            ),
            (text.replace(&CLUSTER.to_string(), "8"), "another cluster"),
            (format!("{secret:?}"), "not a keyring file"),
        ] {
            let error = KeyFile::parse(text.as_bytes()).and_then(|file| file.verify(CLUSTER));
            let error = format!("{:#}", error.unwrap_err());
            assert!(
                error.contains(named) && !error.contains("010101"),
                "{error}"
            );
        }
    }
}
