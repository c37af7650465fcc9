//! Finds the encoding of a text file, and reads it as UTF-8 whose lines end with `\n`.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::format::Format;
use super::input::{Input, Stop, too_large};

/// The bytes at the beginning that tell text from other data.
const HEAD_BYTES: u64 = 4096;
/// The bytes of lines that are not UTF-8 from which the encoding is guessed.
const SAMPLE_BYTES: usize = 1 << 20;

/// The whole text.
pub(super) fn text(input: &Input) -> Result<String, Stop> {
    input.check_whole()?;
    Ok(io::read_to_string(open(input, encoding(input)?)?)?)
}

/// The text as a stream.
pub(super) fn open(input: &Input, encoding: &'static Encoding) -> io::Result<impl BufRead + use<>> {
    let (bytes, decoder) = (BufReader::new(LimitedLines::open(input)?), Some(encoding.new_decoder()));
    Ok(BufReader::new(Decoded { bytes, decoder, ready: Cursor::default(), after_return: false, line: 1 }))
}

/// Reads the file to its end, unless its beginning or a flag tells the encoding.
pub(super) fn encoding(input: &Input) -> Result<&'static Encoding, Stop> {
    let (mut bytes, mut head) = (LimitedLines::open(input)?, Vec::new());
    bytes.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    if head.starts_with(&[0xff, 0xfe, 0, 0]) || head.starts_with(&[0, 0, 0xfe, 0xff]) {
        return Err(Stop::file("it is in UTF-32; save it as UTF-8"));
    }
    if let Some(encoding) = Encoding::for_bom(&head).map(|(encoding, _)| encoding).or(input.flags.encoding) {
        return Ok(encoding);
    }
    let zeros = |first: usize| head.iter().skip(first).step_by(2).filter(|byte| **byte == 0).count();
    match (zeros(0), zeros(1)) {
        (0, 0) => {}
        (even, odd) if odd > head.len() / 4 && odd > even * 10 => return Ok(UTF_16LE),
        (even, odd) if even > head.len() / 4 && even > odd * 10 => return Ok(UTF_16BE),
        _ if head.starts_with(b"PK") => {
            return Err(Stop::file("it is a ZIP or Office file; unpack it, or give it its usual extension"));
        }
        _ if head.starts_with(&[0xd0, 0xcf]) => {
            return Err(Stop::file("it is in an old Office format; save it as .docx or .pptx"));
        }
        _ => {
            return Err(Stop::file(
                "it contains NUL bytes, so it does not look like text; specify `--format` or `--encoding`",
            ));
        }
    }
    let declared = declared(&head).filter(|_| matches!(input.format, Format::Html | Format::Xml));
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    let (mut valid, mut invalid, mut first_invalid, mut sampled) = (0, 0, None, 0);
    for (number, line) in (1_u64..).zip(BufReader::new(Cursor::new(head).chain(bytes)).split(b'\n')) {
        let line = line?;
        if std::str::from_utf8(&line).is_ok() {
            valid += u64::from(!line.is_ascii());
        } else if sampled < SAMPLE_BYTES {
            (invalid, sampled) = (invalid + 1, sampled + line.len());
            first_invalid.get_or_insert(number);
            detector.feed(&line, false);
            detector.feed(b"\n", false);
        }
    }
    match (first_invalid, declared) {
        (None, _) => Ok(UTF_8),
        // Any guess would garble the lines that are UTF-8. A few are so by chance in the encodings of East Asia.
        (Some(line), _) if valid * 4 >= invalid => {
            Err(Stop::File(format!("line {line} is not UTF-8, though others are; fix it, or pass `--encoding`")))
        }
        (_, Some(declared)) => Ok(declared),
        _ => {
            let guess = detector.guess(None, Utf8Detection::Deny);
            input.note(format!("it is read as {}; use `--encoding` to override this", guess.name()));
            Ok(guess)
        }
    }
}

/// The legacy encoding that a page or an XML file names.
fn declared(head: &[u8]) -> Option<&'static Encoding> {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let label = head
        .split_once(if head.starts_with("<?xml") && !head.contains("charset=") { "encoding=" } else { "charset=" })?
        .1
        .trim_start_matches(['"', '\'']);
    let label = label.split(['"', '\'', ' ', ';', '/', '>']).next()?;
    Encoding::for_label_no_replacement(label.as_bytes()).filter(|encoding| encoding.output_encoding() != UTF_8)
}

/// Fails at a line that is too long to be held in memory.
struct LimitedLines {
    bytes: Box<dyn Read>,
    line_bytes: u64,
    bytes_max: u64,
}

impl LimitedLines {
    fn open(input: &Input) -> io::Result<LimitedLines> {
        Ok(LimitedLines { bytes: input.open()?, line_bytes: 0, bytes_max: input.bytes_max() })
    }
}

impl Read for LimitedLines {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.bytes.read(buffer)?;
        let has_end = buffer[..count].contains(&b'\n') || buffer[..count].contains(&b'\r');
        self.line_bytes = if has_end { 0 } else { self.line_bytes + count as u64 };
        if self.line_bytes > self.bytes_max { Err(too_large("one of its lines", self.bytes_max)) } else { Ok(count) }
    }
}

struct Decoded<R> {
    bytes: R,
    /// None after the end.
    decoder: Option<Decoder>,
    ready: Cursor<Vec<u8>>,
    after_return: bool,
    line: u64,
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.bytes.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = String::with_capacity(bytes.len() * 3 + 16);
            let (outcome, read) = decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.bytes.consume(read);
            let mut ready = text.into_bytes();
            ready.retain_mut(|byte| {
                let is_kept = !(self.after_return && *byte == b'\n');
                self.after_return = *byte == b'\r';
                if self.after_return {
                    *byte = b'\n';
                }
                self.line += u64::from(is_kept && *byte == b'\n');
                // Programs of DOS end a file with this byte.
                is_kept && *byte != 0x1a
            });
            if let DecoderResult::Malformed(..) = outcome {
                let (line, name) = (self.line, decoder.encoding().name());
                return Err(io::Error::other(format!(
                    "line {line} is not {name}; specify the encoding with `--encoding`"
                )));
            }
            self.ready = Cursor::new(ready);
            self.decoder.take_if(|_| is_last);
        }
        self.ready.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_and_line_ends_may_be_divided_between_reads() {
        let bytes = BufReader::with_capacity(1, "\u{feff}é\r\n€\r\rz\n".as_bytes());
        let decoder = Some(UTF_8.new_decoder());
        let decoded = Decoded { bytes, decoder, ready: Cursor::default(), after_return: false, line: 1 };
        assert_eq!(io::read_to_string(decoded).unwrap(), "é\n€\n\nz\n");
    }
}
