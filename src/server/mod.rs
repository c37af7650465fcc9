//! The released API of the server process and its settings.

/// Connects a frozen struct to the server's struct, which has more fields. The fields after the braces are frozen structs themselves.
macro_rules! part_of {
    ($current:ty, $frozen:ident { $($field:ident),+ } $(, $section:ident)*) => {
        impl Default for $frozen {
            fn default() -> $frozen {
                let current = <$current>::default();
                $frozen { $($field: current.$field,)+ $($section: Default::default(),)* }
            }
        }

        impl $frozen {
            /// Exchanges the values that both structs have, and so converts in either direction.
            fn swap(&mut self, current: &mut $current) {
                $(std::mem::swap(&mut self.$field, &mut current.$field);)+
                $(self.$section.swap(&mut current.$section);)*
            }
        }
    };
}

pub mod config;
mod failure;
mod flags;

use config::{Config, Extensions};
use quiver_service::StartupRecovery;

pub use failure::Failure;
pub use quiver_server::{Build, exit, fail};

/// Calls [`run_extended`] with the default extensions.
pub fn run(config: Config, recovery: StartupRecovery, build: Build) -> Result<(), Failure> {
    run_extended(config, &Extensions::default(), recovery, build)
}

/// Recovers the given snapshots, serves until SIGTERM or SIGINT, then shuts down and returns.
pub fn run_extended(
    config: Config,
    extensions: &Extensions,
    recovery: StartupRecovery,
    build: Build,
) -> Result<(), Failure> {
    Ok(quiver_server::run(config::join(config, extensions.clone()), recovery, build)?)
}
