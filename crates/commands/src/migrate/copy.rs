//! Copies one collection: decides whether its target may be written, and makes passes until one finds no difference.

use std::collections::BTreeSet;
use std::io::Write;
use std::num::NonZeroUsize;

use serde_json::Value;

use super::Flags;
use super::pass::{Pass, Tally};
use super::searches::{self, Verdict};
use super::source::{Schema, Source, dense_vectors};
use crate::Failure;
use crate::client::Client;
use crate::points::Points;
use crate::progress::Progress;
use crate::transfer::differences;
use crate::transfer::reader::Total;
use crate::transfer::target::Target;

/// The key of the metadata that names the source while a copy is unfinished. It is what allows to write there, so a
/// finished copy, which clients may have changed since, is as safe as any other collection.
pub(super) const UNFINISHED: &str = "migrating_from";

pub(super) fn run(
    source: &mut dyn Source,
    client: &Client,
    name: &str,
    flags: &Flags,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (schema, origin, target) = (source.schema()?, source.origin(), Target { client, name, marker: UNFINISHED });
    schema.notes.iter().try_for_each(|note| writeln!(out, "{name}: {note}"))?;
    let exists: Value = client.answer(client.http.get(client.at_collection(name, "exists")))?;
    if exists["exists"] == false {
        target.create(&schema, Some(&origin))?;
        return passes(source, target, true, flags, out);
    }
    let present = target.schema()?;
    let (has, needs) = (shape(&present), shape(&schema));
    if has != needs {
        let advice = "delete it, or choose another name with `--as`";
        return Err(Failure::Refused(format!("it exists with {has}, and the source has {needs}; {advice}")));
    }
    let writes = flags.overwrite || present.settings["metadata"][UNFINISHED] == origin;
    // As in a new copy, the settings that the source replaces in the end are off until then.
    let lifts_expiry = writes && schema.expires() && present.expires();
    let lifts_limits =
        writes && [&schema, &present].iter().all(|side| side.settings["strict_mode_config"]["enabled"] == true);
    let set = |rules: &Schema, is_strict: bool| -> Result<(), Failure> {
        if lifts_expiry {
            target.set_expiry(rules)?;
        }
        if lifts_limits { target.set_strict_mode(is_strict) } else { Ok(()) }
    };
    let outcome = set(&Schema::default(), false).and_then(|()| passes(source, target, writes, flags, out));
    if outcome.is_err() && set(&present, true).is_err() {
        writeln!(out, "{name}: its expiry and strict mode may be off until a run with `--overwrite` finishes")?;
    }
    outcome
}

fn passes(
    source: &mut dyn Source,
    target: Target,
    writes: bool,
    flags: &Flags,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (name, points) = (target.name, Points { client: target.client, collection: target.name });
    let foreign = |how: &str| {
        let advice = "`--as` names another collection, `--overwrite` makes this one equal to the source";
        Failure::Refused(format!("it exists, and is left as it is: {how}; {advice}"))
    };
    let mut said = BTreeSet::new();
    for number in 1..=flags.passes {
        let (schema, is_last) = (source.schema()?, number == flags.passes);
        let present = if writes { target.prepare(&schema)? } else { target.schema()? };
        if !schema.keys_missing_in(&present).is_empty() {
            return Err(foreign("it lacks shard keys of the source"));
        }
        let pass = Pass {
            target,
            writes,
            batch: flags.batch.map_or_else(|| schema.batch(), NonZeroUsize::get),
            progress: Progress::new(format!("{name}, pass {number}"), schema.points),
        };
        let tally = pass.run(source, &schema, &present)?;
        drop(pass);
        tally
            .notes
            .iter()
            .filter(|note| said.insert((*note).clone()))
            .try_for_each(|note| writeln!(out, "{name}: {note}"))?;
        let Tally { read, missing, changed, surplus, held, digests: [digest, _], .. } = tally;
        // Points keep expiring in a source that nobody writes to, and the pass has deleted them from the copy.
        if tally.is_equal() && (surplus == 0 || schema.expires()) {
            let verdict = match tally.active.as_ref().filter(|_| !flags.no_searches) {
                Some(part) => searches::compare(source, &schema, points, part.key.as_ref()),
                None => Ok(Verdict::Same(0)),
            };
            match verdict {
                Ok(Verdict::Same(0)) => {}
                Ok(Verdict::Same(count)) => {
                    writeln!(out, "{name}: {count} exact searches have the same scores on both sides")?
                }
                // The source may have been changed since the pass.
                Ok(Verdict::Different(_)) if !is_last => continue,
                Ok(Verdict::Different(how)) if schema.expires() => {
                    writeln!(out, "{name}: {how}; points may have expired meanwhile")?
                }
                Ok(Verdict::Different(how)) => {
                    return Err(Failure::Refused(format!(
                        "the points are equal, but {how}; `--no-searches` accepts that"
                    )));
                }
                Err(why) => writeln!(out, "{name}: searches could not be compared: {why}")?,
            }
            if writes {
                target.finish(&schema)?;
            }
            let left_out = differences::between(&schema, &target.schema()?);
            left_out.iter().try_for_each(|line| writeln!(out, "{name}: {line}"))?;
            let except = if left_out.is_empty() { "" } else { ", except for what is left out" };
            return Ok(writeln!(
                out,
                "{name}: equal to the source{except}; both have {held} points and the digest {digest:016x}"
            )?);
        }
        if let Total::Changed(figures) | Total::Short(figures) = &tally.total {
            writeln!(out, "{name}: in the source, {figures}")?;
        }
        if writes {
            writeln!(
                out,
                "{name}: pass {number} read {read} points: {missing} added, {changed} changed, {surplus} deleted"
            )?;
        } else if is_last || !schema.expires() {
            return Err(foreign(&format!(
                "of {read} points, {missing} are missing and {changed} differ; it has {held} in total"
            )));
        }
    }
    let advice = "stop the writes to the source and run this again, which copies only what differs";
    Err(Failure::Refused(format!("not finished, as each of {} passes found differences; {advice}", flags.passes)))
}

/// In words, what two collections must share to hold the same points.
fn shape(schema: &Schema) -> String {
    let dense = dense_vectors(&schema.settings).into_iter().map(|(name, vector)| {
        let (distance, datatype) = (vector["distance"].as_str().unwrap_or("?"), vector["datatype"].as_str());
        let kind = if vector["multivector_config"].is_object() { "multivector" } else { "vector" };
        format!("{kind} \"{name}\" ({} x {}, {distance})", vector["size"], datatype.unwrap_or("float32"))
    });
    let sparse = schema.settings["sparse_vectors"].as_object().into_iter().flatten();
    let sparse = sparse.map(|(name, _)| format!("sparse vector \"{name}\""));
    let parts: Vec<_> =
        dense.chain(sparse).chain(schema.shard_keys.as_ref().map(|_| "shard keys".to_owned())).collect();
    if parts.is_empty() { "no vectors".to_owned() } else { parts.join(", ") }
}
