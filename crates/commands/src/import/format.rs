//! Recognizes the format of a file by its name, or by its first bytes.

use std::path::Path;

use serde::{Deserialize, Serialize};

const CODE_ENDINGS: &str = "bash bat c cc cjs clj cmake cpp cs css cu cxx dart el erl ex exs fs go gradle graphql groovy h hh hpp hs \
    java jl js jsx kt kts lua m mjs mk ml nix php pl pm proto ps1 py pyi r rb rs scala scss sh sql svelte swift tf toml ts tsx vue \
    yaml yml zig zsh";
/// Documents that go by these names have any ending, such as `README.Debian`.
const PLAIN_NAMES: [&str; 3] = ["readme", "news", "changelog"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub(super) enum Format {
    Text,
    Markdown,
    Html,
    Pdf,
    Docx,
    Pptx,
    #[value(alias = "odp")]
    Odt,
    Epub,
    Rtf,
    Eml,
    Mbox,
    Xml,
    #[value(alias = "tex")]
    Latex,
    Ipynb,
    #[value(aliases = ["qmd", "rmd"])]
    Quarto,
    #[value(aliases = ["srt", "vtt"])]
    Subtitles,
    Code,
    #[value(aliases = ["ods", "xls"])]
    Xlsx,
    Csv,
    Json,
    Jsonl,
    Parquet,
    Npy,
    Fvecs,
    Bvecs,
    Hdf5,
    /// What a converter has made of a file.
    #[value(skip)]
    Converted,
}

/// The name in lower case without `.gz`, as what is before its last dot and what is after it.
pub(super) fn ending(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let name = name.strip_suffix(".gz").unwrap_or(&name);
    let (stem, ending) = name.rsplit_once('.').unwrap_or((name, ""));
    (stem.to_owned(), ending.to_owned())
}

pub(super) fn by_name(path: &Path) -> Option<Format> {
    let (stem, ending) = ending(path);
    Some(match ending.as_str() {
        "" | "txt" | "text" | "rst" | "adoc" => Format::Text,
        "md" | "markdown" | "mdx" => Format::Markdown,
        "html" | "htm" | "xhtml" => Format::Html,
        "pdf" => Format::Pdf,
        "docx" | "docm" => Format::Docx,
        "pptx" | "pptm" => Format::Pptx,
        "odt" | "odp" => Format::Odt,
        "epub" => Format::Epub,
        "rtf" => Format::Rtf,
        "eml" => Format::Eml,
        "mbox" => Format::Mbox,
        "xml" => Format::Xml,
        "tex" | "latex" | "ltx" => Format::Latex,
        "ipynb" => Format::Ipynb,
        "qmd" | "rmd" => Format::Quarto,
        "srt" | "vtt" => Format::Subtitles,
        "xlsx" | "xlsm" | "xls" | "ods" => Format::Xlsx,
        "json" => Format::Json,
        "csv" | "tsv" => Format::Csv,
        "jsonl" | "ndjson" => Format::Jsonl,
        "parquet" => Format::Parquet,
        "npy" => Format::Npy,
        "fvecs" => Format::Fvecs,
        "bvecs" => Format::Bvecs,
        "hdf5" | "h5" => Format::Hdf5,
        _ if PLAIN_NAMES.contains(&stem.as_str()) => Format::Text,
        ending if CODE_ENDINGS.split(' ').any(|code| code == ending) => Format::Code,
        _ => return None,
    })
}

/// Recognizes markup in a file whose name suggests plain text or nothing.
pub(super) fn by_content(head: &[u8]) -> Format {
    let head = String::from_utf8_lossy(head).trim_start_matches('\u{feff}').trim_start().to_ascii_lowercase();
    let header: Vec<&str> = head.lines().take_while(|line| !line.is_empty()).collect();
    let has = |name: &str| header.iter().any(|line| line.starts_with(name));
    match () {
        () if head.starts_with("%pdf-") => Format::Pdf,
        () if head.starts_with("{\\rtf") => Format::Rtf,
        () if head.starts_with("<!doctype html") || head.starts_with("<html") => Format::Html,
        () if head.starts_with("<?xml ") => Format::Xml,
        () if head.starts_with("from ") && has("from:") => Format::Mbox,
        () if has("from:") && has("mime-version:") => Format::Eml,
        () => Format::Text,
    }
}
