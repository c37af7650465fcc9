//! The metrics recorder behind `/metrics`, and the operating system's metrics of this process.

use std::sync::LazyLock;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use metrics_process::Collector;
use quiver_core::memory::kib_line;

/// Renders all metrics.
pub(super) struct Exporter {
    recorded: PrometheusHandle,
    process: Collector,
}

impl Exporter {
    /// Installs the recorder that all servers of the process share, unless the program has its own.
    pub(super) fn install() -> Exporter {
        static RECORDED: LazyLock<PrometheusHandle> = LazyLock::new(|| {
            PrometheusBuilder::new().install_recorder().unwrap_or_else(|_| {
                tracing::info!("the program has its own metrics recorder, so /metrics is incomplete");
                PrometheusBuilder::new().build_recorder().handle()
            })
        });
        let recorded = RECORDED.clone();
        let process = Collector::default();
        process.describe();
        describe_process();
        Exporter { recorded, process }
    }

    /// All metrics in Prometheus' text format, with current values of the process's metrics.
    pub(super) fn render(&self) -> String {
        self.process.collect();
        collect_process();
        self.recorded.render()
    }
}

fn describe_process() {
    describe_gauge!("memory_active_bytes", "Total number of bytes in active pages allocated by the application");
    describe_gauge!("memory_allocated_bytes", "Total number of bytes allocated by the application");
    describe_gauge!("memory_resident_bytes", "Maximum number of bytes in physically resident data pages mapped");
    describe_gauge!("process_open_mmaps", "count of open mmaps");
    describe_gauge!("system_max_mmaps", "system wide limit of open mmaps");
    describe_counter!("process_minor_page_faults_total", "count of minor page faults which didn't cause a disk access");
    describe_counter!("process_major_page_faults_total", "count of disk accesses caused by a mmap page fault");
}

/// Values that the system does not provide are left out.
fn collect_process() {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let set = |name: &'static str, value: Option<u64>| {
        if let Some(value) = value {
            gauge!(name).set(value as f64);
        }
    };
    let status = read("/proc/self/status");
    // The C library does not report which of its pages are in use, so all are counted.
    let heap = kib_line(&status, "RssAnon:");
    set("memory_active_bytes", heap);
    set("memory_allocated_bytes", heap);
    set("memory_resident_bytes", kib_line(&status, "VmRSS:"));
    set("process_open_mmaps", Some(read("/proc/self/maps").lines().count() as u64));
    set("system_max_mmaps", read("/proc/sys/vm/max_map_count").trim().parse().ok());
    // The program's name is in parentheses and may contain any character; the state follows it.
    let stat = read("/proc/self/stat");
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let mut faults = |skipped| fields.nth(skipped)?.parse::<u64>().ok();
    if let (Some(minor), Some(major)) = (faults(7), faults(1)) {
        counter!("process_minor_page_faults_total").absolute(minor);
        counter!("process_major_page_faults_total").absolute(major);
    }
}
