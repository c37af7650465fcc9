//! Source code, split at its definitions. These are recognized by keywords and indentation, without a grammar for each language.

use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

const KEYWORDS: &str = "class def defmodule enum fn fun func function impl interface macro_rules! message mod module namespace object \
    record service struct sub trait type";
const MODIFIERS: &str = "abstract async const data default export extern final internal local open override private protected pub \
    public sealed static typedef unsafe";
/// These words begin statements that may look like the definition of a C function.
const STATEMENTS: &str = "case catch do else for foreach if let match new return switch synchronized try using while";
/// Comments, attributes and decorators belong to the definition below them.
const PREAMBLES: [&str; 6] = ["//", "/*", "*", "#", "@", "--"];
/// Definitions that are indented more stay within the one around them.
const INDENT_MAX: usize = 8;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let text = decode::text(input)?;
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    // `open` has the indentation of each definition that contains the current line.
    let (mut start, mut open) = (0, Vec::<usize>::new());
    let is_preamble = |line: &str| PREAMBLES.iter().any(|mark| line.trim_start().starts_with(mark));
    for (at, line) in lines.iter().enumerate().filter(|(_, line)| !line.is_empty() && !is_preamble(line)) {
        let indent: usize = line.chars().take_while(|c| c.is_whitespace()).map(|c| if c == '\t' { 4 } else { 1 }).sum();
        let first = at - lines[start..at].iter().rev().take_while(|line| is_preamble(line)).count();
        let name = definition(line.trim_start(), lines.get(at + 1).unwrap_or(&"")).filter(|_| indent <= INDENT_MAX);
        let is_outside =
            open.last().is_some_and(|last| indent <= *last) && line.trim_start().starts_with(char::is_alphabetic);
        if name.is_some() || (is_outside && first > 0 && lines[first - 1].is_empty()) {
            sink(Place::Line(start as u64 + 1), Item::paragraph(lines[start..first].join("\n")))?;
            open.retain(|outer| *outer < indent);
            open.extend(name.is_some().then_some(indent));
            sink(Place::Line(first as u64 + 1), Item::heading(indent + 1, name.unwrap_or_default()))?;
            start = first;
        }
    }
    sink(Place::Line(start as u64 + 1), Item::paragraph(lines[start..].join("\n")))
}

/// Returns a heading such as `def parse` if the line begins a definition with a body.
fn definition(line: &str, next: &str) -> Option<String> {
    let is_in = |list: &str, word: &str| list.split(' ').any(|listed| word.split(['(', '<']).next() == Some(listed));
    let words: Vec<&str> = line.split_whitespace().skip_while(|word| is_in(MODIFIERS, word)).collect();
    let (first, rest) = words.split_first().filter(|_| !line.ends_with([';', '.']))?;
    if is_in(KEYWORDS, first) && !first.contains('(') {
        let rest = rest.join(" ");
        // A method in Go has its receiver before its name.
        let rest = rest.strip_prefix('(').and_then(|rest| rest.split_once(") ")).map_or(&*rest, |(_, rest)| rest);
        let name = rest.split(['(', '{', '=']).next()?.split(": ").next()?.trim_end_matches([' ', ':']);
        return name.starts_with(|c: char| c.is_alphabetic() || c == '_').then(|| format!("{first} {name}"));
    }
    let (before, parameters) = line.split_once('(')?;
    let has_body = (line.ends_with('{') || next.trim() == "{")
        && parameters.matches(')').count() > parameters.matches('(').count();
    let is_statement = is_in(STATEMENTS, first) || !line.starts_with(char::is_alphabetic) || before.contains('.');
    let name = match before.split_once(" = ") {
        Some((variable, _)) if line.ends_with("=> {") => variable,
        None if !line.contains("=>") => before,
        _ => return None,
    };
    name.trim_end().rsplit([' ', '*', '&']).next().filter(|_| has_body && !is_statement).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_are_told_from_statements() {
        for (line, want) in [
            ("pub(crate) async fn run(x: u8) {", Some("fn run")),
            ("class Kettle(Base):", Some("class Kettle")),
            ("func (k *Kettle) Boil() error {", Some("func Boil")),
            ("static char *name_of(int id) {", Some("name_of")),
            ("export const boil = async (water) => {", Some("boil")),
            ("if (ready) {", None),
            ("Some(x) => {", None),
            ("mod tests;", None),
            ("type = 3", None),
        ] {
            assert_eq!(definition(line, "").as_deref(), want, "{line}");
        }
    }
}
