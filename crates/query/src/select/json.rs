//! The reader of JSON records.
//!
//! The reader walks the arrays and objects that the `FROM` path leads through one token at a time,
//! and holds only the value at the end of the path in memory. A document can therefore have any
//! size if each of its records is within the limit.

mod record;
mod syntax;

pub(super) use record::{string, write_compact};

use memchr::memchr;

use super::RECORD_BYTES_MAX;
use super::reader::{BOM, Pass, Stop, utf8};
use crate::{Error, Path, Query, Result, Step, Value};
use record::{JsonRecord, ambiguous};
use syntax::{Child, Cursor, DEPTH_MAX, Fault, after_child, is_space};

/// The most members of a record whose places are kept. A wider record is searched again.
const MEMBERS_KEPT: usize = 4096;

/// Finds the records in a sequence of JSON values and evaluates them.
#[derive(Debug, Default)]
pub(super) struct JsonReader {
    /// The open containers around the next token, outermost first.
    open: Vec<Container>,
    /// Whether anything has been read since the last line feed between top-level values.
    within_line: bool,
    members: Vec<Child>,
}

/// An array or object that is not part of a record.
#[derive(Debug)]
struct Container {
    /// The byte that ends the container.
    close: u8,
    role: Role,
    next: Token,
    /// The number of children that have been read.
    children: usize,
    /// Whether a child has matched the step.
    matched: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// This step of the path selects among the children.
    Step(usize),
    /// A top-level array, whose elements count as top-level values.
    Sequence,
    /// The container is off the path.
    Skipped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    /// The first child, or the end of the container.
    First,
    /// A child, after a comma.
    Child,
    /// A value, with the number of path steps that lead to it if it is on the path.
    Value(Option<usize>),
    /// A comma, or the end of the container.
    Comma,
}

impl JsonReader {
    pub(super) fn is_between_lines(&self) -> bool {
        self.open.is_empty() && !self.within_line
    }

    pub(super) fn read(&mut self, pass: &mut Pass<'_>) -> Result<Stop> {
        loop {
            // A record belongs to the scan range in which its line starts.
            if pass.at >= pass.end && self.is_between_lines() {
                return Ok(Stop::Done);
            }
            if let Some(stop) = pass.interruption() {
                return Ok(stop);
            }
            let rest = &pass.text[pass.at..];
            let advanced = match rest.first() {
                None if pass.last && !self.open.is_empty() => return Err(truncated()),
                None => false,
                Some(b'\n') if pass.strict && !self.open.is_empty() => return Err(multiline()),
                Some(&byte) if is_space(byte) => {
                    self.within_line = byte != b'\n' || !self.open.is_empty();
                    pass.at += 1;
                    true
                }
                Some(&byte) => self.token(pass, byte)?,
            };
            if !advanced {
                return Ok(Stop::Starved);
            }
        }
    }

    /// Reads the token that starts with `byte`. Returns false if it needs more text.
    fn token(&mut self, pass: &mut Pass<'_>, byte: u8) -> Result<bool> {
        self.within_line = true;
        let steps = pass.plan.query().source();
        let Some(container) = self.open.last_mut() else {
            let rest = &pass.text[pass.at..];
            if byte == BOM[0] && rest.starts_with(BOM) {
                pass.at += BOM.len();
                return Ok(true);
            }
            if byte == BOM[0] && BOM.starts_with(rest) && !pass.last {
                return Ok(false);
            }
            if byte == b'[' && pass.plan.query().spreads_arrays() {
                return self.enter(pass, byte, Role::Sequence);
            }
            return self.value(pass, byte, Some(0));
        };
        match container.next {
            Token::First | Token::Comma if byte == container.close => {
                if matches!(container.role, Role::Step(_)) && !container.matched {
                    pass.tally.push(pass.plan, &Value::Missing, pass.out)?;
                }
                self.open.pop();
                pass.at += 1;
            }
            Token::Comma if byte == b',' => {
                container.next = Token::Child;
                pass.at += 1;
            }
            Token::Comma => return Err(malformed(pass, 0, after_child(container.close))),
            Token::First | Token::Child => return container.start_child(pass, steps),
            Token::Value(taken) => return self.value(pass, byte, taken),
        }
        Ok(true)
    }

    /// Reads or enters a value that is `taken` steps along the path, or else off the path.
    fn value(&mut self, pass: &mut Pass<'_>, byte: u8, taken: Option<usize>) -> Result<bool> {
        let steps = pass.plan.query().source();
        let is_record = taken == Some(steps.len());
        if !is_record && matches!(byte, b'{' | b'[') {
            let role = match taken.map(|taken| (taken, &steps[taken], byte)) {
                Some((taken, Step::Name(_) | Step::Fields, b'{'))
                | Some((taken, Step::Index(_) | Step::Elements, b'[')) => Role::Step(taken),
                Some(_) => {
                    pass.tally.push(pass.plan, &Value::Missing, pass.out)?;
                    Role::Skipped
                }
                None => Role::Skipped,
            };
            return self.enter(pass, byte, role);
        }
        let (members, depth) = (&mut self.members, self.open.len());
        members.clear();
        let text = scan(pass, |cursor| {
            cursor.value(depth, |member| {
                if byte == b'{' && members.len() < MEMBERS_KEPT {
                    members.push(member);
                }
            })?;
            match byte {
                b'{' | b'[' | b'"' => Ok(()),
                _ if depth == 0 => cursor.separator(),
                _ => Ok(()),
            }
        })?;
        let Some((text, ())) = text else {
            return Ok(false);
        };
        if is_record && depth == 0 && pass.tally.records == 0 {
            check_not_a_list_of_records(pass.plan.query(), text)?;
        }
        if is_record {
            let members = (byte == b'{' && members.len() < MEMBERS_KEPT).then_some(&members[..]);
            pass.tally
                .push(pass.plan, &JsonRecord::new(text, members), pass.out)?;
        } else if taken.is_some() {
            pass.tally.push(pass.plan, &Value::Missing, pass.out)?;
        }
        pass.at += text.len();
        self.end_child();
        Ok(true)
    }

    fn enter(&mut self, pass: &mut Pass<'_>, byte: u8, role: Role) -> Result<bool> {
        if self.open.len() >= DEPTH_MAX {
            return Err(malformed(pass, 0, Fault::TooDeep));
        }
        self.end_child();
        self.open.push(Container {
            close: if byte == b'{' { b'}' } else { b']' },
            role,
            next: Token::First,
            children: 0,
            matched: false,
        });
        pass.at += 1;
        Ok(true)
    }

    fn end_child(&mut self) {
        if let Some(container) = self.open.last_mut() {
            container.next = Token::Comma;
        }
    }
}

impl Container {
    /// Reads the name of the next child, if it has one, and decides whether it is on the path.
    fn start_child(&mut self, pass: &mut Pass<'_>, steps: &[Step]) -> Result<bool> {
        let (mut name, mut len) = ("", 0);
        if self.close == b'}' {
            let Some((text, place)) = scan(pass, Cursor::name)? else {
                return Ok(false);
            };
            (name, len) = (&text[place], text.len());
        }
        let taken = match self.role {
            Role::Skipped => None,
            Role::Sequence => Some(0),
            Role::Step(step) => {
                let matches = match &steps[step] {
                    Step::Name(wanted) => {
                        let matches = wanted.matches(&string(name)?);
                        if matches && self.matched {
                            return Err(ambiguous(wanted));
                        }
                        matches
                    }
                    Step::Index(index) => *index == self.children,
                    Step::Elements | Step::Fields => true,
                };
                self.matched |= matches;
                matches.then_some(step + 1)
            }
        };
        self.children += 1;
        self.next = Token::Value(taken);
        pass.at += len;
        Ok(true)
    }
}

/// Applies a rule of the grammar to the unread text, and returns the text that it covers with its
/// result. Returns `None` if the rule needs more text.
#[inline]
fn scan<'a, T>(
    pass: &Pass<'a>,
    rule: impl FnOnce(&mut Cursor<'a>) -> Result<T, Fault>,
) -> Result<Option<(&'a str, T)>> {
    let rest = &pass.text[pass.at..];
    // One more byte shows where a number of the greatest length ends.
    let window = &rest[..rest.len().min(RECORD_BYTES_MAX + 1)];
    let cut = window.len() > RECORD_BYTES_MAX;
    let mut cursor = Cursor::new(window, pass.last && !cut);
    let result = rule(&mut cursor);
    let text = &window[..cursor.at];
    if pass.strict && memchr(b'\n', text).is_some() {
        return Err(multiline());
    }
    match result {
        Ok(result) if text.len() <= RECORD_BYTES_MAX => Ok(Some((utf8(text)?, result))),
        Err(Fault::Incomplete) if !cut && pass.last => Err(truncated()),
        Err(Fault::Incomplete) if !cut => Ok(None),
        Ok(_) | Err(Fault::Incomplete) => Err(Error::new(
            "OverMaxRecordSize",
            "the record is longer than the limit of 1 MiB; select its parts with a path, as in \
             FROM S3Object[*][*] for an array or FROM S3Object[*].items[*] for a member",
        )),
        Err(fault) => Err(malformed(pass, cursor.at, fault)),
    }
}

/// Refuses to look for names in a first record that is an array of objects, where the query would
/// silently find nothing.
fn check_not_a_list_of_records(query: &Query, text: &str) -> Result<()> {
    let elements = text.strip_prefix('[').map(str::trim_ascii_start);
    let is_named = |path: &Path| path.first().is_some_and(|name| name.position().is_none());
    let columns = query.columns();
    if elements.is_some_and(|elements| elements.starts_with('{'))
        && !columns.is_empty()
        && columns.iter().all(is_named)
    {
        return Err(Error::new(
            "InvalidKeyPath",
            "the record is an array, which has no named members; query its elements with FROM \
             S3Object[*]",
        ));
    }
    Ok(())
}

/// Describes a fault `offset` bytes into the unread text.
fn malformed(pass: &Pass<'_>, offset: usize, fault: Fault) -> Error {
    let message = match (fault, pass.text.get(pass.at + offset)) {
        (Fault::Expected(expected), Some(found)) => format!(
            "expected {expected} but found '{}' at byte {} of the record; correct the JSON",
            found.escape_ascii(),
            offset + 1,
        ),
        (Fault::TooDeep, _) => {
            format!("arrays and objects are nested more than {DEPTH_MAX} deep; flatten the JSON")
        }
        _ => return truncated(),
    };
    Error::new("JSONParsingError", message)
}

fn truncated() -> Error {
    Error::new(
        "JSONParsingError",
        "the object ends within a JSON value; check that the whole file was uploaded",
    )
}

fn multiline() -> Error {
    Error::new(
        "JSONParsingError",
        "a JSON value continues on the next line; query the object without a scan range",
    )
}
