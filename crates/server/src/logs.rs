//! Logging to stdout, as text or JSON. Panics are logged, too; that of a damaged index file ends the process.

use std::backtrace::Backtrace;
use std::panic;

use quiver_core::index::DamagedFile;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::{EnvFilter, fmt};

use super::config::{Config, LogFormat};
use super::{Failure, fail};

/// What is logged. Of openraft only errors, unless `log_level` names it: it warns at every normal start of a single node. And not
/// those that its callers are told, too: that a group has stopped or another node leads, as after every move of a replica.
fn filter(log_level: &str) -> EnvFilter {
    let log_level = directives(log_level).unwrap_or("info");
    let told = if log_level.contains("openraft") { "" } else { "openraft::raft=off,openraft::core::heartbeat=off," };
    EnvFilter::new(format!("openraft=error,{told}{}", with_crate_targets(log_level)))
}

/// Adds the targets of the crates for each directive that names a path in the `quiver` library. For example, `quiver::raft=debug`
/// also stands for `quiver_raft=debug`.
fn with_crate_targets(log_level: &str) -> String {
    let mut all = log_level.to_owned();
    for path in log_level.split(',').filter_map(|directive| directive.trim().strip_prefix("quiver::")) {
        let (crates, rest) = match path.strip_prefix("service") {
            Some(rest) => (&["service", "engine", "admin", "backup"][..], rest),
            None => (&[""][..], path),
        };
        all.extend(crates.iter().map(|name| format!(",quiver_{name}{rest}")));
    }
    all
}

/// Installs the global subscriber and the panic hook. The directives of a checked `config` are valid.
pub(super) fn install(config: &Config) {
    let filter = filter(&config.log_level);
    // Fails if tests install it twice in one process; the first one stays.
    let _ = match config.logger.format {
        LogFormat::Text => fmt().with_env_filter(filter).with_ansi(false).try_init(),
        LogFormat::Json => fmt().with_env_filter(filter).json().flatten_event(true).try_init(),
    };
    panic::set_hook(Box::new(|panic| {
        let message = panic.payload_as_str().unwrap_or("no message");
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current();
        metrics::counter!("panics_total").increment(1);
        tracing::error!(
            thread = thread.name().unwrap_or("unnamed"),
            place,
            backtrace = %Backtrace::force_capture(),
            "panicked at {place}: {message}",
        );
    }));
    exit_on_damaged_files();
}

/// Extends the current panic hook, so that a damaged index file ends the process.
pub(super) fn exit_on_damaged_files() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        // Before the stack unwinds: that would release the locks of an index that is half changed.
        if let Some(damaged) = panic.payload().downcast_ref::<DamagedFile>() {
            let failure = Failure::IndexFile(damaged.clone());
            fail(&failure, failure.exit_code());
        }
        previous(panic);
    }));
}

/// What `log_level` asks for, if it asks for anything. A word alone that is no level, such as `verbose`, would be taken for the
/// name of a module, and nothing else be logged.
pub(super) fn directives(log_level: &str) -> Option<&str> {
    let asked = log_level.trim();
    let is_level = !asked.is_empty() && asked.parse::<LevelFilter>().is_ok();
    let has_target = asked.starts_with("quiver") || asked.contains([',', '=', ':', '[']);
    (is_level || has_target).then_some(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_openraft_tells_its_callers_are_not_logged() {
        let logged = |log_level: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let subscriber = fmt().with_env_filter(filter(log_level)).with_writer(file.reopen().unwrap()).finish();
            tracing::subscriber::with_default(subscriber, || {
                tracing::error!(target: "openraft::raft::api", "told");
                tracing::error!(target: "openraft::core::raft_core", "serious");
                tracing::info!("ours");
            });
            let text = std::fs::read_to_string(file.path()).unwrap();
            ["told", "serious", "ours"].map(|word| text.contains(word))
        };
        assert_eq!(logged("info"), [false, true, true]);
        assert_eq!(logged("warn,openraft=error"), [true, true, false]);
    }

    #[test]
    fn paths_in_the_library_select_the_logs_of_their_crates() {
        let enabled = |log_level: &str| {
            tracing::subscriber::with_default(fmt().with_env_filter(filter(log_level)).finish(), || {
                [
                    tracing::enabled!(target: "quiver_raft::group", tracing::Level::DEBUG),
                    tracing::enabled!(target: "quiver_backup::scrub", tracing::Level::DEBUG),
                    tracing::enabled!(target: "quiver_server::serve", tracing::Level::DEBUG),
                ]
            })
        };
        assert_eq!(enabled("info,quiver::raft=debug"), [true, false, false]);
        assert_eq!(enabled("quiver::service::scrub,quiver::server=debug"), [false, true, true]);
        // The supervisors of database directories use this path to learn the ports.
        assert_eq!(enabled("off,quiver::server::serve=debug"), [false, false, true]);
        assert_eq!(enabled("quiver=debug,quiver::raft::group=warn"), [false, true, true]);
    }

    #[test]
    fn a_word_alone_has_to_be_a_level() {
        for asked in ["warn", "INFO", "off", "5", "quiver", "hyper=debug", "info,hyper", "quiver::raft"] {
            assert_eq!(directives(asked), Some(asked));
        }
        for wrong in ["warning", "verbose", "6", "", " "] {
            assert_eq!(directives(wrong), None, "{wrong}");
        }
    }
}
