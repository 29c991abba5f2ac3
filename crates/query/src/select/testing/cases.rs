//! Seeded objects and queries that strain the joining of units.

use crate::Value;
use crate::select::{CsvInput, CsvOutput, FileHeader, Input, JsonOutput, Output, Request};

/// The statements, over a row number `id`, a `word`, an `amount` and a free-form `note`.
const QUERIES: [&str; 9] = [
    "SELECT * FROM S3Object",
    "SELECT * FROM S3Object s WHERE s.word = 'north'",
    "SELECT s.id, s.note FROM S3Object s WHERE CAST(s.id AS INT) % 50 = 7",
    "SELECT s.note, UPPER(s.word) FROM S3Object s WHERE s.note LIKE '%b%a%' AND s.amount < 99",
    "SELECT s.id FROM S3Object s WHERE s.word = 'south' LIMIT 400",
    "SELECT COUNT(*) FROM S3Object",
    "SELECT SUM(CAST(s.amount AS FLOAT)), AVG(CAST(s.amount AS FLOAT)) FROM S3Object s",
    "SELECT MIN(s.note), MAX(CAST(s.id AS INT)), COUNT(*) FROM S3Object s WHERE s.word <> 'east'",
    "SELECT SUM(CAST(s.amount AS DECIMAL)) FROM S3Object s WHERE s.word IN ('west', 'north')",
];

const WORDS: [&str; 6] = [
    "north",
    "south",
    "east",
    "west",
    "\u{e9}t\u{e9}",
    "\u{5317}",
];

/// The parts of a note, with every character that a dialect treats specially but line ends.
const FRAGMENTS: [&str; 16] = [
    "a",
    "b",
    "ab ba",
    "lorem ipsum ",
    "0",
    ",",
    ";",
    "\t",
    "\"",
    "'",
    "\\",
    "#",
    "\u{a7}",
    "\u{ab}",
    "\u{1f3ac}",
    "}{",
];

/// Returns a query and a CSV or JSON Lines object of at least `size` bytes.
///
/// The seed chooses the options and the statement. Some objects have records that span lines or
/// units, and about one in eight has a malformed record.
pub fn case(seed: u64, size: usize) -> (Request, Vec<u8>) {
    let mut dice = Dice(seed);
    let mut expression = dice.pick(&QUERIES).to_owned();
    let output = match dice.below(2) {
        0 => Output::Csv(CsvOutput::default()),
        _ => Output::Json(JsonOutput::default()),
    };
    let csv = (dice.below(3) > 0).then(|| options(&mut dice));
    let end = match csv.as_ref().map(|csv| &*csv.record_delimiter) {
        None | Some("\n") => dice.pick(&["\n", "\r\n"]),
        Some(other) => other,
    };
    let mut object = Vec::from(dice.pick(&["", "", "\u{feff}"]));
    if let Some(csv) = &csv {
        let names = ["id", "word", "amount", "note"];
        if csv.header != FileHeader::None {
            object.extend((names.join(&csv.field_delimiter) + end).bytes());
        }
        for (index, name) in names.iter().enumerate() {
            if csv.header != FileHeader::Use {
                expression = expression.replace(&format!("s.{name}"), &format!("s._{}", index + 1));
            }
        }
    }
    let multiline_odds = dice.pick(&[0, 0, 5, 3000]);
    let mut damage_at = (dice.below(8) == 0).then(|| dice.below(size as u64 + 1) as usize);
    for id in 0.. {
        let multiline = multiline_odds > 0 && dice.below(multiline_odds) == 0;
        let row = Sample::new(&mut dice, id, size, multiline.then_some(end));
        let line = match &csv {
            Some(csv) => row.csv(&mut dice, csv),
            None => row.json(),
        };
        if damage_at.take_if(|at| *at <= object.len()).is_some() {
            object.extend(dice.pick(&[&b"\xff"[..], b"\"x\"y", b"x"]));
        }
        object.extend(line.bytes());
        if object.len() >= size {
            break;
        }
        object.extend(end.bytes());
        match dice.below(100) {
            0 => object.extend(end.bytes()),
            1 if csv.is_some() => object.extend(format!("# a \"remark{end}").bytes()),
            _ => {}
        }
    }
    object.extend(dice.pick(&[end, ""]).bytes());
    let input = csv.map_or(Input::JsonLines, Input::Csv);
    (Request::new(expression, input, output), object)
}

fn options(dice: &mut Dice) -> CsvInput {
    CsvInput {
        header: dice.pick(&[FileHeader::None, FileHeader::Ignore, FileHeader::Use]),
        field_delimiter: dice.pick(&[",", ",", ";", "\t", "\u{a7}"]).into(),
        record_delimiter: dice
            .pick(&["\n", "\n", "\n", "\r\n", "\r", "^~", "||"])
            .into(),
        quote: dice.pick(&["\"", "\"", "\"", "'", "\u{ab}"]).into(),
        quote_escape: dice.pick(&["", "", "\\"]).into(),
        ..CsvInput::default()
    }
}

/// The values of one record.
struct Sample<'a> {
    id: u64,
    word: &'static str,
    amount: String,
    note: String,
    /// The line end within the record, if it spans lines.
    line_end: Option<&'a str>,
}

impl<'a> Sample<'a> {
    fn new(dice: &mut Dice, id: u64, size: usize, line_end: Option<&'a str>) -> Self {
        let mut note: String = (0..dice.below(12)).map(|_| dice.pick(&FRAGMENTS)).collect();
        if dice.below(10_000) == 0 {
            note += &"long ".repeat((size / 20).min(30_000));
        }
        Self {
            id,
            word: dice.pick(&WORDS),
            amount: format!("{}.{:02}", dice.below(2000) as i64 - 500, dice.below(100)),
            note,
            line_end,
        }
    }

    fn csv(mut self, dice: &mut Dice, csv: &CsvInput) -> String {
        let (between, quote) = (&csv.field_delimiter, &csv.quote);
        if let Some(end) = self.line_end {
            // The middle line looks like a record to a reader that starts within the field.
            self.note += &format!("{end}{}{end}", ["7", "north", "1", "b a"].join(between));
        }
        let special = self.note.contains(between) || self.note.contains(quote);
        if special || self.line_end.is_some() || dice.below(4) == 0 {
            let escape = &csv.quote_escape;
            let escaped = match escape.is_empty() {
                true => self.note.replace(quote, &quote.repeat(2)),
                false => (self.note.replace(escape, &escape.repeat(2)))
                    .replace(quote, &format!("{escape}{quote}")),
            };
            self.note = format!("{quote}{escaped}{quote}");
        }
        [&self.id.to_string(), self.word, &self.amount, &self.note].join(between)
    }

    fn json(self) -> String {
        let mut note = Vec::new();
        Value::from(&*self.note).write_json(&mut note);
        let note = String::from_utf8_lossy(&note);
        let (id, word, amount) = (self.id, self.word, self.amount);
        let end = self.line_end.unwrap_or_default();
        format!(
            "{{\"id\":{id},\"word\": \"{word}\",\"parts\":[{end}{{\"id\":7}}{end}],\
             \"amount\":{amount},\"note\":{note}}}"
        )
    }
}

/// The SplitMix64 generator, which gives the same cases in every build.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}
