//! A program that the user has named to turn one type of file into Markdown or HTML.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::format::{self, Format};
use super::program;

const INPUT: &str = "{input}";
const OUTPUT: &str = "{output}";

#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Converter {
    /// The extensions of its files, in lower case and without dots.
    endings: Vec<String>,
    program: String,
    arguments: Vec<String>,
}

/// The result of a converter, which is deleted with this value.
pub(super) struct Converted {
    pub(super) path: PathBuf,
    _directory: TempDir,
}

impl Converter {
    /// Parses the value of `--convert`.
    pub(super) fn parse(text: &str) -> Result<Converter, String> {
        let malformed = || format!("write it as 'pdf=PROGRAM {INPUT}', where {INPUT} stands for the file");
        let (endings, command) = text.split_once('=').ok_or_else(malformed)?;
        let endings: Vec<String> =
            endings.split(',').map(|ending| ending.trim().trim_start_matches('.').to_lowercase()).collect();
        let mut words = shlex::split(command).ok_or("a quote is not closed")?.into_iter();
        let (program, arguments) = (words.next().ok_or_else(malformed)?, words.collect::<Vec<_>>());
        let is_ending = |ending: &String| !ending.is_empty() && ending.chars().all(char::is_alphanumeric);
        if !endings.iter().all(is_ending) || !arguments.iter().any(|argument| argument.contains(INPUT)) {
            return Err(malformed());
        }
        program::find(&program).map_err(|error| error.to_string())?;
        Ok(Converter { endings, program, arguments })
    }

    pub(super) fn takes(&self, path: &Path) -> bool {
        self.endings.contains(&format::ending(path).1)
    }

    /// The program gets a copy with a harmless name, so it can neither misread the real name nor write beside the original.
    pub(super) fn run(&self, path: &Path, mut content: impl Read, timeout: Duration) -> io::Result<Converted> {
        let directory = tempfile::tempdir()?;
        let (input, output) =
            (directory.path().join(format!("input.{}", format::ending(path).1)), directory.path().join("output"));
        io::copy(&mut content, &mut File::create(&input)?)?;
        fs::create_dir(&output)?;
        let filled = |argument: &String| {
            argument.replace(INPUT, &input.to_string_lossy()).replace(OUTPUT, &output.to_string_lossy())
        };
        let mut command = Command::new(program::find(&self.program)?);
        let mut printed = program::run(command.args(self.arguments.iter().map(filled)).stdin(Stdio::null()), timeout)?;
        if !self.arguments.iter().any(|argument| argument.contains(OUTPUT)) {
            let path = output.join("printed");
            io::copy(&mut printed, &mut File::create(&path)?)?;
            return Ok(Converted { path, _directory: directory });
        }
        let is_document =
            |path: &PathBuf| path.is_file() && matches!(format::by_name(path), Some(Format::Markdown | Format::Html));
        let mut written: Vec<PathBuf> =
            fs::read_dir(&output)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        written.retain(is_document);
        match <[PathBuf; 1]>::try_from(written) {
            Ok([path]) => Ok(Converted { path, _directory: directory }),
            Err(written) => Err(io::Error::other(format!(
                "it wrote {} Markdown or HTML files to {OUTPUT} instead of one",
                written.len()
            ))),
        }
    }
}
