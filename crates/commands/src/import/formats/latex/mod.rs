//! LaTeX: the text without its commands. Formulas and listings stay as they are written.

mod tables;

use std::collections::HashMap;
use std::mem;

use super::Lines;
use super::inline::{MARGINS, one_line};
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use tables::OpenTable;

const HEADINGS: [&str; 8] =
    ["title", "part", "chapter", "section", "subsection", "subsubsection", "frametitle", "paragraph"];
/// Commands with their number of arguments that are not text. Any further argument is text.
const SETTINGS: [(&str, usize); 4] = [
    (
        "maketitle tableofcontents listoffigures listoftables titlepage appendix frontmatter mainmatter backmatter centering \
         raggedright raggedleft noindent indent newpage clearpage cleardoublepage pagebreak hline arraybackslash strut \
         tiny scriptsize footnotesize small normalsize large Large LARGE huge Huge bf it \
         em tt rm sc sf sl bfseries itshape ttfamily rmfamily sffamily scshape normalfont smallskip medskip bigskip hfill vfill \
         protect relax xspace pause makeindex makeatletter makeatother printbibliography printindex today",
        0,
    ),
    (
        "documentclass usepackage label index vspace hspace includegraphics bibliography bibliographystyle addbibresource \
         pagestyle thispagestyle pagenumbering cline cmidrule color textcolor colorbox href hypersetup lstset nocite scalebox \
         parbox graphicspath usetheme rowcolor cellcolor arrayrulecolor hhline noalign rotatebox",
        1,
    ),
    ("setlength addtolength setcounter addtocounter resizebox rule newtheorem fontsize", 2),
    ("addcontentsline definecolor specialrule newenvironment renewenvironment", 3),
];
const REFERENCES: &str = "ref eqref autoref cref Cref pageref cite citep citet parencite textcite autocite bibitem";
const FORMULAS: &str = "equation align alignat gather multline eqnarray displaymath math";
const LISTINGS: &str = "verbatim Verbatim lstlisting minted alltt";
/// Environments with their number of arguments. Only those of tables and boxes are not text.
const TABLES: [(&str, usize); 7] = [
    ("tabular", 1),
    ("longtable", 1),
    ("supertabular", 1),
    ("xltabular", 2),
    ("tabular*", 2),
    ("tabularx", 2),
    ("tabulary", 2),
];
const BOXES: [(&str, usize); 5] =
    [("minipage", 1), ("subfigure", 1), ("multicols", 1), ("thebibliography", 1), ("wrapfigure", 2)];
/// Pairs of a command and what it stands for.
const SYMBOLS: &str = "ss ß ae æ AE Æ oe œ OE Œ aa å AA Å o ø O Ø l ł L Ł i i j j ldots … dots … S § P ¶ pounds £ euro € \
    texteuro € copyright © textdegree ° textbackslash \\ textless < textgreater > textasciitilde ~ textendash – textemdash —";
const ACCENTS: &str = "` \u{300} ' \u{301} ^ \u{302} ~ \u{303} = \u{304} u \u{306} . \u{307} \" \u{308} r \u{30a} H \u{30b} \
    v \u{30c} c \u{327} k \u{328}";
const LIGATURES: [(&str, &str); 5] = [("---", "—"), ("--", "–"), ("``", "“"), ("''", "”"), ("~", " ")];
/// How deeply arguments and definitions are read within each other.
const DEPTH_MAX: usize = 8;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let source = decode::text(input)?;
    let mut reader = Reader::new(input, &source, HashMap::new(), 0);
    let mut lines = Lines::new(&source);
    reader.is_preamble = source.lines().any(|line| line.trim_start().starts_with("\\documentclass"))
        && source.contains("\\begin{document}");
    loop {
        let is_done = !reader.step();
        if is_done {
            reader.end_table();
            reader.end_paragraph();
        }
        for (left, item) in reader.items.drain(..) {
            sink(Place::Line(lines.at(source.len() - left)), item)?;
        }
        if is_done {
            return Ok(());
        }
    }
}

/// Positions are the numbers of bytes that are left.
struct Reader<'a> {
    input: &'a Input<'a>,
    rest: &'a str,
    /// What the document's own commands without arguments stand for.
    definitions: HashMap<&'a str, String>,
    depth: usize,
    is_preamble: bool,
    table: Option<OpenTable>,
    /// The caption of the open table, or of the one that is about to begin.
    caption: String,
    text: String,
    start: usize,
    items: Vec<(usize, Item)>,
}

impl<'a> Reader<'a> {
    fn new(input: &'a Input<'a>, rest: &'a str, definitions: HashMap<&'a str, String>, depth: usize) -> Reader<'a> {
        let (caption, text, items) = Default::default();
        Reader { input, rest, definitions, depth, is_preamble: false, table: None, caption, text, start: 0, items }
    }

    /// Reads one character or command. Returns false at the end.
    fn step(&mut self) -> bool {
        let Some(next) = self.rest.chars().next() else { return false };
        if self.text.is_empty() && self.table.as_ref().is_none_or(OpenTable::is_between_rows) {
            self.start = self.rest.len();
        }
        if let Some((_, plain)) = LIGATURES.iter().find(|(written, _)| self.eat(written)) {
            self.text += plain;
            return true;
        }
        self.rest = &self.rest[next.len_utf8()..];
        if let Some(table) = &mut self.table {
            table.braces = (table.braces + usize::from(next == '{')).saturating_sub(usize::from(next == '}'));
        }
        match next {
            '\\' => self.command(),
            '%' => {
                self.input.omit("LaTeX comments");
                self.until("\n");
                self.rest = self.rest.trim_start_matches([' ', '\t']);
                if self.rest.starts_with('\n') {
                    self.empty_line();
                }
            }
            '$' if self.eat("$") => self.formula("$$"),
            '$' => self.formula("$"),
            '&' if let Some(table) = &mut self.table => match table.inner_tables {
                0 => table.end_cell(&mem::take(&mut self.text)),
                _ => self.text.push(' '),
            },
            '\n' if self.rest.trim_start_matches([' ', '\t']).starts_with('\n') => self.empty_line(),
            // Two arguments are not one word.
            '}' if self.rest.starts_with('{') => self.text.push(' '),
            '{' | '}' => {}
            _ if next.is_whitespace() && self.text.is_empty() => {}
            _ => self.text.push(next),
        }
        true
    }

    fn command(&mut self) {
        let letters = self.rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(self.rest.len());
        let name;
        (name, self.rest) = self.rest.split_at(if letters == 0 {
            self.rest.ceil_char_boundary(1.min(self.rest.len()))
        } else {
            letters
        });
        if letters > 0 {
            self.eat("*");
        }
        match name {
            "begin" => self.begin(),
            "end" => self.end(),
            "(" => self.formula("\\)"),
            "[" => self.formula("\\]"),
            "\\" | "newline" | "tabularnewline" => {
                self.option();
                match self.table.as_mut().filter(|table| name != "newline" && table.inner_tables + table.braces == 0) {
                    Some(table) => table.end_row(self.start, &mem::take(&mut self.text)),
                    None => self.text.push(' '),
                }
            }
            "item" | "par" => {
                self.empty_line();
                let label = self.option().map(|label| self.inline(label) + " ");
                self.text.extend(label);
            }
            "verb" | "lstinline" if !self.rest.starts_with(['{', '[']) => {
                let mark;
                (mark, self.rest) = self.rest.split_at(self.rest.chars().next().map_or(0, char::len_utf8));
                let code = self.until(mark);
                self.text += code;
            }
            "url" | "path" | "lstinline" | "ensuremath" => {
                let written = self.argument();
                self.text += written;
            }
            "newcommand" | "renewcommand" | "providecommand" | "def" => self.define(),
            "input" | "include" if self.rest.starts_with('{') => {
                let note = format!("the file {:?} that it includes is not read as part of it", self.argument());
                self.items.push((self.start, Item::Note(note)));
            }
            "footnote" | "thanks" | "author" | "date" => {
                let written = self.argument();
                let text = self.inline(written);
                if matches!(name, "author" | "date") {
                    self.items.push((self.start, Item::paragraph(text)));
                } else {
                    self.text.extend([" (", &text, ")"]);
                }
            }
            "," | ";" | ":" | " " | "\n" | "quad" | "qquad" | "and" => self.text.push(' '),
            // Generated tables have these even in empty cells.
            "textbf" | "textit" | "texttt" | "emph" | "makecell" | "thead" | "shortstack" => _ = self.option(),
            "-" | "/" | "!" | "@" => {}
            _ => self.table_command(name, letters > 0),
        }
    }

    fn table_command(&mut self, name: &str, is_word: bool) {
        let precedes_table =
            |rest: &str| rest.split_once("\\end{").is_some_and(|(before, _)| before.contains("\\begin{tabular"));
        match name {
            "multicolumn" | "multirow" => {
                let count = self.argument().trim().parse().unwrap_or(1);
                self.argument();
                self.option();
                match &mut self.table {
                    Some(table) if name == "multirow" => table.row_span = count,
                    Some(table) if table.inner_tables == 0 => table.column_span = count,
                    _ => {}
                }
            }
            "toprule" | "midrule" | "bottomrule" | "addlinespace" => {
                self.option();
                self.eat("()");
                self.table.iter_mut().filter(|_| name == "midrule").for_each(OpenTable::rule);
            }
            "endfirsthead" | "endhead" | "endfoot" | "endlastfoot" => {
                let Some(table) = &mut self.table else { return };
                table.end_row(self.start, &mem::take(&mut self.text));
                if table.end_part(name) {
                    self.input.omit(MARGINS);
                }
            }
            "caption"
                if self.depth == 0
                    && self.caption.is_empty()
                    && (self.table.is_some() || precedes_table(self.rest)) =>
            {
                let written = self.argument();
                self.caption = self.inline(written);
            }
            _ => self.listed_command(name, is_word),
        }
    }

    fn listed_command(&mut self, name: &str, is_word: bool) {
        if let Some(defined) = self.definitions.get(name) {
            self.text += defined;
        } else if let Some(level) = HEADINGS.iter().position(|heading| *heading == name) {
            self.heading(level + 1);
        } else if let Some((_, count)) = SETTINGS.iter().find(|(names, _)| is_in(names, name)) {
            self.skip_arguments(*count);
        } else if is_in(REFERENCES, name) {
            let (note, key) = (self.option(), self.argument());
            let note = note.map(|note| format!(", {}", self.inline(note))).unwrap_or_default();
            self.text += &format!("[{key}{note}]");
        } else if let Some(accent) = paired(ACCENTS, name) {
            let letter = match self.argument() {
                "" if matches!(name, "~" | "^") => return self.text += name,
                letter => self.inline(letter),
            };
            self.text.extend([&letter, accent]);
        } else if let Some(symbol) = paired(SYMBOLS, name) {
            self.text += symbol;
            // The space after a letter such as `\ss` only ends the command.
            if symbol.starts_with(char::is_alphabetic) {
                self.eat(" ");
            }
        } else if !is_word || self.rest.starts_with("{}") || !self.rest.starts_with(['{', '[']) {
            // An unknown command without arguments is often a name, as `\LaTeX` is.
            self.text += name;
        } else {
            self.option();
        }
    }

    fn heading(&mut self, level: usize) {
        let (position, written) = (self.rest.len(), self.argument());
        self.end_paragraph();
        let text = self.inline(written);
        self.items.push((position, Item::heading(level, text)));
    }

    fn begin(&mut self) {
        let name = self.argument();
        let (plain, end) = (name.trim_end_matches('*'), format!("\\end{{{name}}}"));
        if is_in(FORMULAS, plain) {
            return self.formula(&end);
        }
        self.empty_line();
        self.is_preamble &= name != "document";
        if is_in(LISTINGS, plain) {
            self.option();
            self.skip_arguments(usize::from(name == "minted"));
            let (position, code) = (self.rest.len(), self.until(&end));
            self.items.push((position, Item::paragraph(code)));
        } else if matches!(name, "comment" | "tikzpicture") {
            self.input.omit(if name == "comment" { "LaTeX comments" } else { "TikZ drawings" });
            self.until(&end);
        } else if let Some((_, count)) = TABLES.iter().chain(&BOXES).find(|(known, _)| *known == name) {
            self.skip_arguments(*count);
            match &mut self.table {
                _ if !is_table(name) || self.depth > 0 || self.is_preamble => {}
                Some(table) => table.inner_tables += 1,
                None => self.table = Some(OpenTable::default()),
            }
        } else {
            // The option of a theorem is its name, and that of a figure or a list is a setting.
            let is_title = |option: &&str| option.starts_with(char::is_uppercase) && option.len() > 1;
            let title = self.option().filter(is_title).map(|title| self.inline(title) + " ");
            self.text.extend(title);
            if name == "frame" && self.rest.starts_with('{') {
                self.heading(HEADINGS.len() - 1);
            }
        }
    }

    fn end(&mut self) {
        let name = self.argument();
        match &mut self.table {
            Some(_) if !is_table(name) => {}
            Some(table) if table.inner_tables > 0 => table.inner_tables -= 1,
            _ => self.end_table(),
        }
        self.empty_line();
    }

    fn define(&mut self) {
        let name = self.argument().trim().trim_start_matches('\\');
        let parameters = self.rest.split(['{', '\n']).next().unwrap_or_default();
        self.rest = &self.rest[parameters.len()..];
        let body = self.argument();
        if parameters.trim().is_empty() {
            // Definitions that use each other could grow without bounds.
            let text = self.inline(body).chars().take(1000).collect();
            self.definitions.insert(name, text);
        }
    }

    /// A formula that is not closed ends with its paragraph.
    fn formula(&mut self, end: &str) {
        let paragraph = self.rest.split("\n\n").next().unwrap_or_default();
        let mut ends = paragraph.match_indices(end).map(|(at, _)| at);
        let length = ends.find(|at| !paragraph[..*at].ends_with('\\') || paragraph[..*at].ends_with("\\\\"));
        let formula;
        (formula, self.rest) = self.rest.split_at(length.unwrap_or(paragraph.len()));
        self.eat(end);
        self.text.extend(["$", formula.trim(), "$"]);
    }

    /// The text of an argument, on one line.
    fn inline(&mut self, source: &'a str) -> String {
        if self.depth == DEPTH_MAX {
            return one_line(source);
        }
        let mut inner = Reader::new(self.input, source, mem::take(&mut self.definitions), self.depth + 1);
        while inner.step() {}
        self.definitions = inner.definitions;
        one_line(&inner.text)
    }

    fn empty_line(&mut self) {
        if self.table.is_some() { self.text.push(' ') } else { self.end_paragraph() }
    }

    fn end_paragraph(&mut self) {
        if self.depth > 0 {
            return self.text.push(' ');
        }
        let text = one_line(&mem::take(&mut self.text));
        if !text.is_empty() && !self.is_preamble {
            self.items.push((self.start, Item::paragraph(text)));
        }
        self.start = self.rest.len();
    }

    /// Ends the open table. A caption whose table never began becomes text.
    fn end_table(&mut self) {
        let caption = mem::take(&mut self.caption);
        let Some(mut table) = self.table.take() else { return self.text.extend([" ", &caption]) };
        table.end_row(self.start, &mem::take(&mut self.text));
        // A table without rows has no position of its own.
        let end = self.rest.len();
        self.items.extend(table.finish(caption).map(|(position, item)| (position.max(end), item)));
    }

    fn eat(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the source before a mark, and continues after it.
    fn until(&mut self, mark: &str) -> &'a str {
        let before;
        (before, self.rest) = self.rest.split_once(mark).unwrap_or((self.rest, ""));
        before
    }

    fn option(&mut self) -> Option<&'a str> {
        let option;
        (option, self.rest) =
            self.rest.strip_prefix('[')?.split_once(']').filter(|(option, _)| !option.contains("\n\n"))?;
        Some(option)
    }

    fn skip_arguments(&mut self, count: usize) {
        // The rules of `booktabs` have an option in parentheses.
        if count > 0 && self.eat("(") {
            self.until(")");
        }
        (0..count).for_each(|_| _ = self.argument());
    }

    /// The source of the next argument after any options. It is a group in braces, a command or a character.
    fn argument(&mut self) -> &'a str {
        while self.option().is_some() {}
        let source = self.rest.trim_start();
        let (mut depth, mut is_escaped) = (0, false);
        let closes = |c: char| {
            depth += if is_escaped { 0 } else { i64::from(c == '{') - i64::from(c == '}') };
            is_escaped = !is_escaped && c == '\\';
            depth == 0
        };
        let (start, end, after) = match source.chars().next() {
            // A group that is never closed must not hide the rest of the document.
            Some('{') => source.find(closes).map_or((1, 1, 1), |end| (1, end, end + 1)),
            Some('\\') => {
                let end =
                    source[1..].find(|c: char| !c.is_ascii_alphabetic() && c != '@').map_or(source.len(), |at| at + 1);
                (0, end, end)
            }
            first => first.map_or((0, 0, 0), |c| (0, c.len_utf8(), c.len_utf8())),
        };
        self.rest = &source[after..];
        &source[start..end]
    }
}

fn is_in(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

fn is_table(environment: &str) -> bool {
    TABLES.iter().any(|(name, _)| *name == environment)
}

fn paired(pairs: &'static str, name: &str) -> Option<&'static str> {
    let (names, meanings) = (pairs.split(' ').step_by(2), pairs.split(' ').skip(1).step_by(2));
    names.zip(meanings).find_map(|(listed, meaning)| (listed == name).then_some(meaning))
}
