//! Rich Text Format: paragraphs, headings, tables and footnotes, in the code pages of their fonts.

mod tables;

use std::collections::HashMap;
use std::mem;

use encoding_rs::{Encoding, WINDOWS_1252};

use super::inline::{HIDDEN, MARGINS, Position, mark_position};
use crate::import::input::{Input, Item, Place, Sink, Stop};
use tables::OpenTable;

const DEPTH_MAX: usize = 256;
/// Groups that hold no text for readers.
const SKIPPED: &str =
    "fonttbl colortbl stylesheet info pict objdata fldinst listtable revtbl sp shprslt nonshppict nonesttables xe tc";
/// Groups whose text follows the paragraph that contains them.
const ASIDES: [&str; 3] = ["footnote", "annotation", "shptxt"];
#[rustfmt::skip]
const SYMBOLS: [(&str, char); 18] = [
    ("line", '\n'), ("tab", '\t'), ("nestcell", ' '), ("emdash", '—'), ("endash", '–'), ("emspace", ' '), ("enspace", ' '),
    ("qmspace", ' '), ("bullet", '•'), ("lquote", '‘'), ("rquote", '’'), ("ldblquote", '“'), ("rdblquote", '”'), ("~", ' '),
    ("_", '-'), ("zwj", '\u{200d}'), ("zwnj", '\u{200c}'), ("column", ' '),
];
/// The code page of each character set that a font may have.
#[rustfmt::skip]
const CHARSETS: [(i32, u16); 15] = [
    (0, 1252), (77, 10_000), (128, 932), (129, 949), (134, 936), (136, 950), (161, 1253), (162, 1254), (163, 1258), (177, 1255),
    (178, 1256), (186, 1257), (204, 1251), (222, 874), (238, 1250),
];

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let bytes = input.bytes()?;
    let mut rest = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).trim_ascii_start();
    if !rest.starts_with(b"{\\rtf") {
        return Err(Stop::file("it is not in Rich Text Format; specify its format with `--format`"));
    }
    if bytes.windows(8).any(|word| word == b" SYMBOL ") {
        input.note("characters that are inserted as symbol fields are left out".to_owned());
    }
    let (mut parser, mut numbers) = (Parser::default(), 1..);
    while let Some(token) = next_token(&mut rest) {
        parser.take(token, input);
        parser.items.drain(..).zip(&mut numbers).try_for_each(|(item, number)| sink(Place::Paragraph(number), item))?;
        match parser.outer.len() {
            0 if !rest.contains(&b'\\') => return Ok(()),
            DEPTH_MAX => return Err(Stop::File(format!("it is nested more than {DEPTH_MAX} levels deep"))),
            _ => {}
        }
    }
    Err(Stop::file("it ends early"))
}

enum Token<'a> {
    Open,
    Close,
    Word(&'a str, Option<i32>),
    Byte(u8),
}

fn next_token<'a>(rest: &mut &'a [u8]) -> Option<Token<'a>> {
    take_while(rest, |byte| b"\r\n".contains(byte));
    Some(match (*rest.split_off_first()?, rest.first()) {
        (b'{', _) => Token::Open,
        (b'}', _) => Token::Close,
        (b'\\', Some(b'\\' | b'{' | b'}')) => Token::Byte(*rest.split_off_first()?),
        (b'\\', Some(b'\'')) => {
            Token::Byte(u8::from_str_radix(str::from_utf8(&rest.split_off(..3)?[1..]).ok()?, 16).ok()?)
        }
        (b'\\', Some(letter)) if letter.is_ascii_alphabetic() => {
            let word = take_while(rest, u8::is_ascii_alphabetic);
            let sign = if matches!(rest, [b'-', b'0'..=b'9', ..]) && rest.split_off_first().is_some() { -1 } else { 1 };
            let number = take_while(rest, u8::is_ascii_digit).parse::<i32>().ok().map(|number| sign * number);
            *rest = rest.strip_prefix(b" ").unwrap_or(rest);
            if word == "bin" {
                rest.split_off(..usize::try_from(number?).ok()?)?;
            }
            Token::Word(word, number)
        }
        (b'\\', _) => Token::Word(str::from_utf8(rest.split_off(..1)?).unwrap_or_default(), None),
        (byte, _) => Token::Byte(byte),
    })
}

fn take_while<'a>(rest: &mut &'a [u8], test: fn(&u8) -> bool) -> &'a str {
    let count = rest.iter().take_while(|byte| test(byte)).count();
    str::from_utf8(rest.split_off(..count).unwrap_or_default()).unwrap_or_default()
}

/// The settings that a group inherits.
#[derive(Clone, Copy, Default)]
struct Group {
    is_skipped: bool,
    is_hidden: bool,
    is_aside: bool,
    is_in_table: bool,
    level: Option<usize>,
    position: Position,
    font: Option<i32>,
    style: Option<i32>,
    /// The number of bytes that follow a Unicode character for old readers.
    substitutes: Option<i32>,
}

#[derive(Default)]
struct Parser {
    group: Group,
    outer: Vec<Group>,
    /// The encodings of the fonts, and that of the document under `None`.
    encodings: HashMap<Option<i32>, &'static Encoding>,
    /// The levels of the styles for headings.
    levels: HashMap<Option<i32>, usize>,
    symbol_fonts: Vec<Option<i32>>,
    /// Whether the next word begins a group that may be skipped if it is unknown.
    is_optional: bool,
    substitutes_left: i32,
    /// Text that has not been decoded yet. The UTF-16 units come first.
    units: Vec<u16>,
    bytes: Vec<u8>,
    text: String,
    aside: String,
    table: OpenTable,
    items: Vec<Item>,
}

impl Parser {
    fn take(&mut self, token: Token, input: &Input) {
        let is_more_text =
            matches!(token, Token::Byte(_)) || (matches!(token, Token::Word("u" | "uc", _)) && self.bytes.is_empty());
        if !is_more_text {
            self.decode(input);
        }
        match token {
            Token::Byte(_) if self.substitutes_left > 0 => self.substitutes_left -= 1,
            Token::Byte(byte) => self.bytes.push(byte),
            Token::Word(word, number) => self.word(word, number, input),
            Token::Open => self.outer.push(self.group),
            Token::Close => {
                if self.outer.len() <= 1 {
                    self.end_paragraph();
                }
                self.group = self.outer.pop().unwrap_or_default();
            }
        }
    }

    fn decode(&mut self, input: &Input) {
        let (units, bytes, group) = (mem::take(&mut self.units), mem::take(&mut self.bytes), self.group);
        self.substitutes_left = 0;
        if group.is_skipped
            && let [name @ .., level @ b'1'..=b'9', b';'] = bytes.trim_ascii()
            && name.eq_ignore_ascii_case(b"heading ")
        {
            self.levels.extend(group.style.map(|style| (Some(style), usize::from(level - b'0'))));
        }
        if group.is_skipped || (units.is_empty() && bytes.is_empty()) {
            return;
        } else if group.is_hidden {
            return input.omit(HIDDEN);
        }
        // Bullets are the usual use of such a font, and come out right.
        if self.symbol_fonts.contains(&group.font) && bytes.iter().any(|byte| !b" \xb7".contains(byte)) {
            self.items
                .push(Item::Note("characters in a symbol font are read as Latin ones, which may be wrong".to_owned()));
        }
        let encoding = self.encodings.get(&group.font).or(self.encodings.get(&None)).unwrap_or(&WINDOWS_1252);
        let text = if group.is_aside { &mut self.aside } else { &mut self.text };
        let start = text.len();
        text.extend([&*String::from_utf16_lossy(&units), &encoding.decode_without_bom_handling(&bytes).0]);
        mark_position(text, start, group.position);
    }

    fn word(&mut self, word: &str, number: Option<i32>, input: &Input) {
        let (is_optional, group) = (mem::replace(&mut self.is_optional, word == "*"), &mut self.group);
        let mut set_encoding = |font, page: Option<u16>| {
            self.encodings.extend(page.and_then(codepage::to_encoding).map(|found| (font, found)))
        };
        match word {
            "ansicpg" => set_encoding(None, number.map(|page| page as u16)),
            "fcharset" if number == Some(2) => self.symbol_fonts.push(group.font),
            "fcharset" => {
                set_encoding(group.font, CHARSETS.iter().find(|(set, _)| Some(*set) == number).map(|(_, page)| *page))
            }
            "s" => (group.style, group.level) = (number, self.levels.get(&number).copied()),
            "f" => group.font = number,
            _ if group.is_skipped => {}
            "uc" => group.substitutes = number,
            "u" => {
                self.units.extend(number.map(|unit| unit as u16));
                self.substitutes_left = group.substitutes.unwrap_or(1);
            }
            "super" => group.position = Position::Raised,
            "sub" => group.position = Position::Lowered,
            "up" if number != Some(0) => group.position = Position::Raised,
            "nosupersub" | "up" => group.position = Position::Baseline,
            "v" | "deleted" => group.is_hidden = number != Some(0),
            "plain" => (group.position, group.is_hidden, group.font) = Default::default(),
            "pard" => (group.level, group.is_in_table) = (None, false),
            "outlinelevel" => {
                group.level = number.filter(|level| (0..9).contains(level)).map(|level| level as usize + 1)
            }
            "intbl" => group.is_in_table = true,
            "par" | "\n" | "\r" | "cell" | "row" if group.is_aside => self.aside.push('\n'),
            "par" | "\n" | "\r" if group.is_in_table => self.text.push(' '),
            "trowd" | "trhdr" | "clmrg" | "clvmrg" | "cellx" if !group.is_aside => self.table.define(word, number),
            "cell" => self.table.cells.push(mem::take(&mut self.text)),
            "row" => {
                self.table.end_row();
                let texts = [mem::take(&mut self.text), mem::take(&mut self.aside)];
                self.table.asides.extend(texts.into_iter().filter(|text| !text.trim().is_empty()).map(Item::paragraph));
            }
            "par" | "\n" | "\r" | "sect" | "page" => self.end_paragraph(),
            "header" | "headerl" | "headerr" | "headerf" | "footer" | "footerl" | "footerr" | "footerf" => {
                group.is_skipped = true;
                input.omit(MARGINS);
            }
            "object" | "mmath" => self.items.push(Item::Note("an embedded object is left out".to_owned())),
            "shpinst" => {}
            _ if ASIDES.contains(&word) => {
                (group.is_aside, group.position) = (true, Position::Baseline);
                self.aside.push('\n');
            }
            _ if is_optional || SKIPPED.split(' ').any(|skipped| skipped == word) => group.is_skipped = true,
            _ => self.units.extend(SYMBOLS.iter().find(|(name, _)| *name == word).map(|(_, symbol)| *symbol as u16)),
        }
    }

    fn end_paragraph(&mut self) {
        self.items.extend(self.table.finish());
        for (text, level) in [(mem::take(&mut self.text), self.group.level), (mem::take(&mut self.aside), None)] {
            if !text.trim().is_empty() {
                self.items.push(level.map_or_else(|| Item::paragraph(&text), |level| Item::heading(level, &text)));
            }
        }
    }
}
