//! CPU time and resident memory of a process: from `/proc` if it runs on this machine, else from the server's `/metrics`.
//!
//! Unavailable values are `None`, never zero.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::flags::{Target, Transport};
use crate::wire::rest;
use crate::{Failure, call};

/// The unit of times in `/proc`: 100 per second on all supported platforms.
const TICKS_PER_S: f64 = 100.0;
/// Interval between two samples of the memory. Long enough that reading `/metrics` does not slow down the server.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The resources that a process has used so far.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) cpu_s: Option<f64>,
    pub(crate) resident_bytes: Option<u64>,
    /// Bytes written to disk.
    pub(crate) written_bytes: Option<u64>,
}

impl Usage {
    /// CPU seconds since `before`.
    pub(crate) fn cpu_s_since(self, before: Usage) -> Option<f64> {
        Some(self.cpu_s? - before.cpu_s?)
    }

    /// Bytes written since `before`.
    pub(crate) fn written_bytes_since(self, before: Usage) -> Option<u64> {
        self.written_bytes?.checked_sub(before.written_bytes?)
    }
}

/// Where to read a process's usage.
#[derive(Clone)]
pub(crate) enum UsageSource {
    /// The folder in `/proc` of a process or one of its threads.
    Process(PathBuf),
    /// A server's `/metrics`, in Prometheus' text format.
    Metrics { http: reqwest::Client, url: String },
    /// Not available.
    Nothing,
}

impl UsageSource {
    /// The usage of the measured server.
    pub(crate) fn server(target: &Target) -> Result<UsageSource, Failure> {
        if let Some(pid) = target.pid {
            let folder = PathBuf::from(format!("/proc/{pid}"));
            return if folder.exists() { Ok(UsageSource::Process(folder)) } else { Err(Failure::NoProcess(pid)) };
        }
        let root = match (&target.http_url, target.transport) {
            (Some(url), _) => url.clone(),
            (None, Transport::Rest) => target.url(),
            (None, Transport::Grpc) => return Ok(UsageSource::Nothing),
        };
        let http = rest::http(target).map_err(call("reading /metrics"))?;
        Ok(UsageSource::Metrics { http, url: format!("{}/metrics", root.trim_end_matches('/')) })
    }

    /// The usage of this process.
    pub(crate) fn own() -> UsageSource {
        UsageSource::Process(PathBuf::from("/proc/self"))
    }

    pub(crate) async fn read(&self) -> Usage {
        match self {
            UsageSource::Process(folder) => Usage {
                cpu_s: fs::read_to_string(folder.join("stat")).ok().as_deref().and_then(cpu_s_of_stat),
                resident_bytes: fs::read_to_string(folder.join("status")).ok().as_deref().and_then(resident_of_status),
                written_bytes: fs::read_to_string(folder.join("io")).ok().as_deref().and_then(written_of_io),
            },
            UsageSource::Metrics { http, url } => {
                metrics(http, url).await.map_or_else(Usage::default, |text| usage_of_metrics(&text))
            }
            UsageSource::Nothing => Usage::default(),
        }
    }

    /// Runs `work`, and also returns the peak resident memory during it, in bytes.
    ///
    /// Cancel safe as far as `work` is.
    pub(crate) async fn peak_during<T>(&self, work: impl Future<Output = T>) -> (T, Option<u64>) {
        tokio::pin!(work);
        let mut peak = None;
        loop {
            let done = tokio::select! {
                done = &mut work => Some(done),
                () = tokio::time::sleep(SAMPLE_INTERVAL) => None,
            };
            peak = peak.max(self.read().await.resident_bytes);
            if let Some(done) = done {
                return (done, peak);
            }
        }
    }
}

async fn metrics(http: &reqwest::Client, url: &str) -> Option<String> {
    let response = http.get(url).send().await.ok()?.error_for_status().ok()?;
    response.text().await.ok()
}

/// The program's name is in parentheses and may contain any character; the numbers follow it.
fn cpu_s_of_stat(stat: &str) -> Option<f64> {
    let (_, numbers) = stat.rsplit_once(')')?;
    // Fields 14 and 15 are user and system time; the first field after the name is number 3.
    let mut ticks = numbers.split_whitespace().skip(11).map(str::parse::<u64>);
    let (user, system) = (ticks.next()?.ok()?, ticks.next()?.ok()?);
    Some((user + system) as f64 / TICKS_PER_S)
}

fn resident_of_status(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib << 10)
}

fn written_of_io(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

fn usage_of_metrics(text: &str) -> Usage {
    let value = |name: &str| -> Option<f64> {
        let line =
            text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])))?;
        line.rsplit(' ').next()?.parse().ok()
    };
    let resident = value("process_resident_memory_bytes").or_else(|| value("memory_resident_bytes"));
    let resident_bytes = resident.map(|bytes| bytes as u64);
    Usage { cpu_s: value("process_cpu_seconds_total"), resident_bytes, written_bytes: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_parsed_from_proc_and_metrics() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 9 0 100 1 1";
        assert_eq!(cpu_s_of_stat(stat), Some(3.0));
        assert_eq!(cpu_s_of_stat("7 (a) S 1"), None);
        assert_eq!(resident_of_status("Name:\ta\nVmRSS:\t  12 kB\n"), Some(12 << 10));
        let text = "# HELP process_cpu_seconds_total x\nprocess_cpu_seconds_total_x 9\nprocess_cpu_seconds_total 1.5\n\
                    process_resident_memory_bytes{a=\"b c\"} 2048\n";
        let usage = Usage { cpu_s: Some(1.5), resident_bytes: Some(2048), written_bytes: None };
        assert_eq!(usage_of_metrics(text), usage);
        assert_eq!(written_of_io("wchar: 5\nwrite_bytes: 4096\ncancelled_write_bytes: 1\n"), Some(4096));
        assert_eq!(usage_of_metrics("memory_resident_bytes 7\n").resident_bytes, Some(7));
        assert_eq!(usage_of_metrics(""), Usage::default());
    }

    #[tokio::test]
    async fn the_usage_of_this_process_is_available() {
        let usage = UsageSource::own().read().await;
        assert!(usage.cpu_s.is_some() && usage.resident_bytes > Some(0), "{usage:?}");
        let (done, peak) = UsageSource::own().peak_during(async { 7 }).await;
        assert!(done == 7 && peak > Some(0));
    }
}
