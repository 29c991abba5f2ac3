//! Quoting for commands that are printed for an operator to paste into a POSIX shell.

use std::ffi::OsStr;

/// Quotes `word` as a single shell argument, unless it contains no special characters.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@".contains(c);
    match !text.is_empty() && text.chars().all(plain) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_word_back_unchanged() {
        for word in [
            "", "a b", "it's", "$HOME", "`true`", "a;b", "~", "*", "a\\b\nc", "[::1]:9",
        ] {
            let script = format!("printf '<%s>' {}", quote(word));
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, format!("<{word}>").into_bytes());
        }
    }

    #[test]
    fn a_plain_word_is_not_quoted() {
        assert_eq!(quote("http://127.0.0.1:9000"), "http://127.0.0.1:9000");
    }
}
