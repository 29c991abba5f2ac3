//! The syntax of files that hold secrets: `NAME=value` lines, as a shell or systemd reads them.
//! Variables and commands are never expanded.

/// The lines that are neither empty nor comments, trimmed, with their numbers.
pub(super) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}'));
    (1..)
        .zip(lines)
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The name that a line assigns to, and the text after the equals sign.
pub(super) fn split(line: &str) -> Option<(&str, &str)> {
    let (left, right) = line.split_once('=')?;
    match left.split_whitespace().collect::<Vec<_>>()[..] {
        [name] | ["export" | "readonly" | "set", name] | ["declare", "-x", name] => {
            Some((name, right.trim()))
        }
        _ => None,
    }
}

/// A value without its enclosing quotes and without a comment after it; none if other text follows
/// it. A value that is not enclosed in quotes is taken literally.
pub(super) fn value(text: &str) -> Option<String> {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let rest = rest.trim_start();
    (rest.is_empty() || rest.starts_with('#'))
        .then(|| unquote(word).unwrap_or_else(|| word.to_owned()))
}

/// The shell value of a word that begins and ends with a quote; none for any other word.
fn unquote(word: &str) -> Option<String> {
    const QUOTES: [char; 2] = ['"', '\''];
    let word = word.strip_suffix(';').unwrap_or(word);
    if !word.starts_with(QUOTES) || !word.ends_with(QUOTES) {
        return None;
    }
    let (mut value, mut open) = (String::new(), None);
    let mut signs = word.chars().peekable();
    while let Some(sign) = signs.next() {
        match (open, sign) {
            (None, '"' | '\'') => open = Some(sign),
            (Some(quote), _) if sign == quote => open = None,
            (None, '\\') => value.push(signs.next()?),
            (Some('"'), '\\') => {
                let escaped = signs.next_if(|next| "\"\\$`".contains(*next));
                value.push(escaped.unwrap_or(sign));
            }
            _ => value.push(sign),
        }
    }
    open.is_none().then_some(value)
}
