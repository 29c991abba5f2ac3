//! The systemd unit of a share.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use enfilade_host::files::{self, Secrecy};

use super::Share;

/// Writes a system unit that runs the share in `folder` as the current user, and returns its path.
pub(crate) fn write(share: &Share, folder: &Path, units: &Path) -> Result<PathBuf> {
    let program = std::env::current_exe().context("cannot locate the enfilade executable")?;
    let search = format!("PATH={}", std::env::var("PATH").unwrap_or_default());
    let (protocol, bucket) = (share.protocol.name(), &share.bucket);
    let text = format!(
        "[Unit]
Description=Enfilade bucket {bucket} over {protocol}
Wants=network-online.target
After=network-online.target

[Service]
User={}
Environment={}
ExecStart=:{} share run {}
KillMode=mixed
Restart=on-failure
RestartSec=5

[Install]
WantedBy=multi-user.target
",
        rustix::process::getuid().as_raw(),
        quote(&search),
        quote(&program.to_string_lossy()),
        quote(&folder.to_string_lossy()),
    );
    let path = units.join(format!("enfilade-{protocol}-{bucket}.service"));
    std::fs::create_dir_all(units).with_context(|| format!("cannot create {}", units.display()))?;
    files::replace(&path, text.as_bytes(), Secrecy::Public)?;
    Ok(path)
}

/// Quotes one word. The colon before the command turns off the expansion of variables.
pub(crate) fn quote(word: &str) -> String {
    let escape = |c: char| match c {
        '%' => "%%".to_owned(),
        '"' | '\\' => format!("\\{c}"),
        c if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", word.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn specifiers_quotes_and_line_breaks_stay_text() {
        assert_eq!(quote("/a b/%h\"\\\nUser=0"), r#""/a b/%%h\"\\\x0aUser=0""#);
    }
}
