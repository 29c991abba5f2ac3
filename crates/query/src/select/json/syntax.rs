//! The grammar of JSON: finds the end of a value and checks it, without building it.

use std::ops::Range;

/// The deepest nesting of arrays and objects.
pub(super) const DEPTH_MAX: usize = 100;

/// The reason why a text is not a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The text ends within the value.
    Incomplete,
    /// The byte at the cursor is not the thing that this phrase names.
    Expected(&'static str),
    TooDeep,
}

/// An element of an array or a member of an object.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// The name with its quotes, which is empty in an array.
    pub(super) name: Range<usize>,
    pub(super) value: Range<usize>,
}

/// A position in a text.
pub(super) struct Cursor<'a> {
    text: &'a [u8],
    pub(super) at: usize,
    /// Whether the end of the text also ends a number.
    last: bool,
}

pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\n' | b'\r' | b'\t')
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a [u8], last: bool) -> Self {
        Self { text, at: 0, last }
    }

    /// Passes one value, and gives each of its direct children to `each`.
    #[inline]
    pub(super) fn value(&mut self, depth: usize, each: impl FnMut(Child)) -> Result<(), Fault> {
        match self.peek()? {
            b'"' => self.string(),
            b'-' | b'0'..=b'9' => self.number(),
            b'{' => self.container(b'}', depth, each),
            b'[' => self.container(b']', depth, each),
            b't' => self.word("true"),
            b'f' => self.word("false"),
            b'n' => self.word("null"),
            _ => Err(Fault::Expected("a value")),
        }
    }

    /// Passes a name and its colon, and returns the place of the name.
    #[inline]
    pub(super) fn name(&mut self) -> Result<Range<usize>, Fault> {
        let start = self.at;
        if self.peek()? != b'"' {
            return Err(Fault::Expected("a name in double quotes"));
        }
        self.string()?;
        let end = self.at;
        if self.token()? != b':' {
            return Err(Fault::Expected("':'"));
        }
        self.at += 1;
        Ok(start..end)
    }

    /// Checks that white space or the end of the input follows a number or a word.
    pub(super) fn separator(&self) -> Result<(), Fault> {
        match self.peek() {
            Ok(byte) if !is_space(byte) => Err(Fault::Expected("the end of the line")),
            Err(fault) if !self.last => Err(fault),
            _ => Ok(()),
        }
    }

    #[inline]
    fn peek(&self) -> Result<u8, Fault> {
        self.text.get(self.at).copied().ok_or(Fault::Incomplete)
    }

    /// Passes white space and returns the next byte.
    #[inline]
    fn token(&mut self) -> Result<u8, Fault> {
        while is_space(self.peek()?) {
            self.at += 1;
        }
        self.peek()
    }

    fn skip(&mut self, depth: usize) -> Result<(), Fault> {
        self.value(depth, |_| {})
    }

    fn container(
        &mut self,
        close: u8,
        depth: usize,
        mut each: impl FnMut(Child),
    ) -> Result<(), Fault> {
        if depth >= DEPTH_MAX {
            return Err(Fault::TooDeep);
        }
        self.at += 1;
        if self.token()? != close {
            loop {
                let name = if close == b'}' { self.name()? } else { 0..0 };
                self.token()?;
                let start = self.at;
                self.skip(depth + 1)?;
                let value = start..self.at;
                each(Child { name, value });
                match self.token()? {
                    b',' => self.at += 1,
                    byte if byte == close => break,
                    _ => return Err(after_child(close)),
                }
                self.token()?;
            }
        }
        self.at += 1;
        Ok(())
    }

    #[inline]
    fn string(&mut self) -> Result<(), Fault> {
        self.at += 1;
        loop {
            self.at += plain_len(&self.text[self.at..]);
            match self.peek()? {
                b'"' => {
                    self.at += 1;
                    return Ok(());
                }
                b'\\' => self.escape()?,
                _ => return Err(Fault::Expected("a closing quote or an escape sequence")),
            }
        }
    }

    fn escape(&mut self) -> Result<(), Fault> {
        self.at += 1;
        match self.peek()? {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => {}
            b'u' => {
                for _ in 0..4 {
                    self.at += 1;
                    if !self.peek()?.is_ascii_hexdigit() {
                        return Err(Fault::Expected("a hexadecimal digit"));
                    }
                }
            }
            _ => return Err(Fault::Expected("an escape sequence")),
        }
        self.at += 1;
        Ok(())
    }

    #[inline]
    fn number(&mut self) -> Result<(), Fault> {
        self.eat(b"-");
        if !self.eat(b"0") {
            self.digits()?;
        }
        if self.eat(b".") {
            self.digits()?;
        }
        if self.eat(b"eE") {
            self.eat(b"+-");
            self.digits()?;
        }
        if self.at == self.text.len() && !self.last {
            return Err(Fault::Incomplete);
        }
        Ok(())
    }

    #[inline]
    fn digits(&mut self) -> Result<(), Fault> {
        if !self.peek()?.is_ascii_digit() {
            return Err(Fault::Expected("a digit"));
        }
        while self.peek().is_ok_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        Ok(())
    }

    #[inline]
    fn eat<const N: usize>(&mut self, choices: &[u8; N]) -> bool {
        let found = self.peek().is_ok_and(|byte| choices.contains(&byte));
        self.at += usize::from(found);
        found
    }

    fn word(&mut self, word: &'static str) -> Result<(), Fault> {
        for expected in word.bytes() {
            if self.peek()? != expected {
                return Err(Fault::Expected(word));
            }
            self.at += 1;
        }
        Ok(())
    }
}

/// Returns the fault for a wrong byte after a child of the container that `close` ends.
pub(super) fn after_child(close: u8) -> Fault {
    Fault::Expected(if close == b'}' {
        "',' or '}'"
    } else {
        "',' or ']'"
    })
}

/// Returns the number of bytes before the first quote, backslash or control character.
///
/// Most strings are too short for memchr to pay off, so this tests eight bytes at a time.
#[inline]
fn plain_len(text: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    // Sets the high bit of the first byte that is less than `bound`, and of no earlier byte.
    let below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound) & !word & (ONES << 7);
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = below(word, 0x20) | equal(b'"') | equal(b'\\');
        if found != 0 {
            return index * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    let plain = rest
        .iter()
        .take_while(|byte| !matches!(byte, ..0x20 | b'"' | b'\\'));
    words.len() * 8 + plain.count()
}
