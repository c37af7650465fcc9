//! `POST /audit/logs`: entries of this node's audit log (docs/access.md#search-the-audit-log).

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Weak};

use jiff::Timestamp;
use quiver_runtime::task;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::BodyCall;
use super::envelope::{Envelope, answer};
use crate::audit::{Entry, MEMBERS, MemberTest};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::status::ApiError;

/// Entries of an answer, by default and at most.
const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 10_000;
/// Bytes of their lines: enough for the most entries of ten times the usual length.
const LINES_BYTES_MAX: usize = 32 << 20;

/// Reads the audit log backwards, and blocks meanwhile. It passes on all lines of these times, and others too, also broken ones,
/// until it is told to stop.
pub type AuditReader = Arc<dyn Fn(&Range<Timestamp>, TakeLine<'_>) -> io::Result<()> + Send + Sync>;

/// Takes a line, and says whether more are wanted.
pub type TakeLine<'a> = &'a mut dyn FnMut(&[u8]) -> ControlFlow<()>;

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "AuditLogRequest")]
pub(super) struct AuditRequest {
    /// Only entries at or after this time.
    #[schemars(extend("format" = "date-time"))]
    time_from: Option<String>,
    /// Only entries before this time.
    #[schemars(extend("format" = "date-time"))]
    time_to: Option<String>,
    /// Fields of an entry, each with the value that it must have, as a string.
    filters: Option<BTreeMap<String, String>>,
    /// By default 100.
    #[schemars(range(min = 1, max = 10_000))]
    limit: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AuditLogResponse")]
pub(super) struct AuditOut {
    /// Newest first.
    entries: Vec<Entry>,
}

/// The entries that a request asks for.
struct Wanted {
    times: Range<Timestamp>,
    members: Vec<(MemberTest, String)>,
    limit: usize,
}

impl AuditRequest {
    fn checked(self, errors: &mut ValidationErrors) -> Checked<Wanted> {
        let from = self.time_from.map_or(Ok(Timestamp::MIN), |text| time(errors, &text));
        let to = self.time_to.map_or(Ok(Timestamp::MAX), |text| time(errors, &text));
        let limit = checks::within(errors, At::Root.field("limit"), self.limit.unwrap_or(LIMIT_DEFAULT), 1, LIMIT_MAX);
        let mut members = Vec::new();
        for (name, text) in self.filters.unwrap_or_default() {
            let Some((_, test)) = MEMBERS.iter().find(|(known, _)| *known == name) else {
                let known = MEMBERS.map(|(known, _)| known).join(", ");
                return errors.invalid(At::Root.field("filters"), format!("entries have only these fields: {known}"));
            };
            members.push((*test, text));
        }
        Ok(Wanted { times: from?..to?, members, limit: checks::count_from_u64(limit?) })
    }
}

/// A datetime as in filters, but with its nanoseconds: the time of an entry is where the next page ends.
fn time(errors: &mut ValidationErrors, text: &str) -> Checked<Timestamp> {
    text.parse().or_else(|_| {
        let micros = checks::datetime(errors, text)?.0;
        Ok(Timestamp::from_microsecond(micros).unwrap_or(if micros < 0 { Timestamp::MIN } else { Timestamp::MAX }))
    })
}

impl Wanted {
    /// The entry of this line with its time, if it is whole and wanted.
    fn entry(&self, line: &[u8]) -> Option<(Timestamp, Entry)> {
        let entry: Entry = serde_json::from_slice(line).ok()?;
        let time = entry.timestamp.parse().ok().filter(|time| self.times.contains(time))?;
        self.members.iter().all(|(has, text)| has(&entry, text)).then_some((time, entry))
    }

    /// Newest first. Gives up once the `call` has ended.
    fn find(&self, read: &AuditReader, call: &Weak<()>) -> Result<Vec<Entry>, ApiError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let outcome = read(&self.times, &mut |line| {
            if let Some(entry) = self.entry(line) {
                found.push(entry);
                bytes += line.len();
            }
            let is_over = found.len() >= self.limit || bytes > LINES_BYTES_MAX || call.strong_count() == 0;
            if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        outcome.map_err(unreadable)?;
        if bytes > LINES_BYTES_MAX {
            return Err(ApiError::bad_request("these entries are too large for one response: use a smaller limit"));
        }
        // Calls that end together may be written in another order.
        found.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        Ok(found.into_iter().map(|(_, entry)| entry).collect())
    }
}

fn unreadable(error: impl std::fmt::Display) -> ApiError {
    ApiError::internal(format_args!("the audit log could not be read: {error}"))
}

pub(super) async fn entries(BodyCall { call, body }: BodyCall<(), AuditRequest>) -> Envelope<AuditOut> {
    let (wanted, deadline) = (checks::checked("JSON body", |errors| body.checked(errors))?, call.deadline()?);
    let off = || ApiError::bad_request("this node writes no audit log: set audit.enabled to true");
    let read = call.rest.settings.audit_log.clone().ok_or_else(off)?;
    // Dropped at the deadline, and when the client has gone.
    let waiting = Arc::new(());
    let watched = Arc::downgrade(&waiting);
    let finding = task::spawn_blocking(move || wanted.find(&read, &watched));
    let late = |_| ApiError::timeout("searching the audit log took too long: narrow it by time_from and time_to");
    let found = match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline.into(), finding).await.map_err(late)?,
        None => finding.await,
    };
    answer(call.started, AuditOut { entries: found.map_err(unreadable)?? })
}
