//! A file of FAISS's `write_index` as a source: the kinds of index that keep their vectors as they were given.

use std::path::Path;

use super::binary::{Reader, SIZE_MAX};
use super::source::{Distance, Point, Schema, Sink, Source, signed_id};
use crate::Failure;
use crate::transfer::parts::Part;

/// How many indexes may lie within each other.
const DEPTH_MAX: u32 = 8;

pub(super) struct Index {
    file: Reader,
    contents: Contents,
    distance: Distance,
}

struct Contents {
    size: u64,
    metric: u32,
    /// One for a flat index, and one for each list of an inverted file.
    runs: Vec<Run>,
}

/// Vectors that follow each other in the file.
struct Run {
    start: u64,
    ids: Vec<i64>,
}

/// Each kind of index begins with four letters or digits, and the first is an I.
pub(super) fn is_index(path: &Path) -> Result<bool, Failure> {
    Ok(Reader::open(path)?.bytes::<4>().is_ok_and(|tag| tag[0] == b'I' && tag.iter().all(u8::is_ascii_alphanumeric)))
}

impl Index {
    pub(super) fn open(path: &Path, distance: Option<Distance>) -> Result<Index, Failure> {
        let mut file = Reader::open(path)?;
        let contents = contents(&mut file, 0)?;
        let distance = match (distance, contents.metric) {
            (Some(distance), _) => distance,
            (None, 0) => Distance::Dot,
            (None, 1) => Distance::Euclid,
            (None, 2) => Distance::Manhattan,
            (None, other) => {
                return Err(
                    file.failure(format!("FAISS's metric {other} has no equivalent distance; pass `--distance`"))
                );
            }
        };
        Ok(Index { file, contents, distance })
    }
}

impl Source for Index {
    fn name(&self) -> &str {
        self.file.stem()
    }

    fn origin(&self) -> String {
        self.file.path().display().to_string()
    }

    fn schema(&mut self) -> Result<Schema, Failure> {
        let count = self.contents.runs.iter().map(|run| run.ids.len() as u64).sum();
        Ok(Schema::dense(self.contents.size as usize, self.distance, count))
    }

    fn read(&mut self, _: &Part, _: usize, sink: Sink) -> Result<(), Failure> {
        for run in &self.contents.runs {
            self.file.seek(run.start)?;
            for id in &run.ids {
                sink(Point::dense(signed_id(*id), &self.file.numbers(self.contents.size, f32::from_le_bytes)?)?)?;
            }
        }
        Ok(())
    }
}

/// Reads the index that begins here, up to its end.
fn contents(file: &mut Reader, depth: u32) -> Result<Contents, Failure> {
    let tag: [u8; 4] = file.bytes()?;
    let read_runs = match &tag {
        b"IxF2" | b"IxFI" | b"IxFl" => flat,
        b"IxMp" | b"IxM2" => id_map,
        b"IHNf" => hnsw,
        b"IwFl" => inverted_file,
        _ => return Err(file.failure(unreadable(&tag))),
    };
    let (size, count) = (u64::from(file.u32()?), file.u64()?);
    // Two fields without a meaning, and whether it is trained.
    file.skip(17, 1)?;
    let metric = file.u32()?;
    // The metrics after the inner product and L2 have an argument.
    file.skip(u64::from(metric > 1), 4)?;
    if !(1..=SIZE_MAX).contains(&size) || depth > DEPTH_MAX {
        return Err(damaged(file));
    }
    let runs = read_runs(file, size, depth + 1)?;
    match runs.iter().map(|run| run.ids.len() as u64).sum::<u64>() == count {
        true => Ok(Contents { size, metric, runs }),
        false => Err(damaged(file)),
    }
}

fn damaged(file: &Reader) -> Failure {
    file.failure(format!("it is damaged, or of an unknown version of FAISS, before byte {}", file.position()))
}

fn unreadable(tag: &[u8; 4]) -> String {
    let kind = match tag {
        b"IxPT" => "vectors after a transformation (IndexPreTransform)",
        b"IxPq" | b"IwPQ" | b"IHNp" | b"IPfs" | b"IwPf" => "codes of product quantization",
        b"IxSQ" | b"IwSq" | b"IHNs" => "codes of scalar quantization",
        [_, b'B', ..] => "binary codes",
        _ => "an unsupported type",
    };
    format!(
        "its FAISS index has {kind}, `{}`; Flat, HNSW with Flat and IVF with Flat are read, also within IDMap. Save \
         the original vectors as .npy for `quiver import`",
        tag.escape_ascii()
    )
}

fn flat(file: &mut Reader, size: u64, _: u32) -> Result<Vec<Run>, Failure> {
    let (numbers, start) = (file.u64()?, file.position());
    file.skip(numbers, 4)?;
    Ok(vec![Run { start, ids: (0..(numbers / size) as i64).collect() }])
}

fn inner(file: &mut Reader, size: u64, depth: u32) -> Result<Vec<Run>, Failure> {
    let inner = contents(file, depth)?;
    if inner.size == size { Ok(inner.runs) } else { Err(damaged(file)) }
}

fn id_map(file: &mut Reader, size: u64, depth: u32) -> Result<Vec<Run>, Failure> {
    let (mut runs, count) = (inner(file, size, depth)?, file.u64()?);
    let ids = file.numbers(count, i64::from_le_bytes)?;
    for id in runs.iter_mut().flat_map(|run| &mut run.ids) {
        *id = *usize::try_from(*id).ok().and_then(|index| ids.get(index)).ok_or_else(|| damaged(file))?;
    }
    Ok(runs)
}

fn skip_array(file: &mut Reader, width: u64) -> Result<(), Failure> {
    let count = file.u64()?;
    file.skip(count, width)
}

fn hnsw(file: &mut Reader, size: u64, depth: u32) -> Result<Vec<Run>, Failure> {
    // The graph is five arrays and five numbers.
    [8, 4, 4, 8, 4].into_iter().try_for_each(|width| skip_array(file, width))?;
    file.skip(5, 4)?;
    inner(file, size, depth)
}

fn inverted_file(file: &mut Reader, size: u64, depth: u32) -> Result<Vec<Run>, Failure> {
    // The numbers of lists and of probes, and the centroids.
    file.skip(2, 8)?;
    inner(file, size, depth)?;
    // Where each id is: an array, and for the third kind of this map a table, too.
    let [map] = file.bytes()?;
    skip_array(file, 8)?;
    if map == 2 {
        skip_array(file, 16)?;
    }
    if &file.bytes()? != b"ilar" {
        return Err(file.failure("its inverted lists are not in the file, as with OnDiskInvertedLists"));
    }
    let (_lists, code_bytes, form, count) = (file.u64()?, file.u64()?, file.bytes()?, file.u64()?);
    let lengths = file.numbers(count, u64::from_le_bytes)?;
    let lengths = match &form {
        _ if code_bytes != size * 4 => return Err(damaged(file)),
        b"full" => lengths,
        // Pairs of a list and its length.
        b"sprs" => lengths.into_iter().skip(1).step_by(2).collect(),
        _ => return Err(damaged(file)),
    };
    let run = |length| {
        let start = file.position();
        file.skip(length, code_bytes)?;
        Ok(Run { start, ids: file.numbers(length, i64::from_le_bytes)? })
    };
    lengths.into_iter().map(run).collect()
}
