//! Metrics, traces and logs.
//!
//! Cores update [`counters`] and publish [`cluster`] statistics, and [`snapshot`] collects both.
//! [`table`] defines the metrics, which [`prometheus`] and [`otlp`] export from a snapshot.

/// Declares an enum with, for each variant, its name in metrics and logs.
macro_rules! named_enum {
    (
        $(#[$about:meta])*
        pub enum $enum:ident {
            $($(#[$meaning:meta])* $variant:ident = $name:literal,)*
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $enum {
            $($(#[$meaning])* $variant,)*
        }

        impl $enum {
            /// Every variant, in the order of their numbers.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Its name in metrics and logs.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

pub mod cluster;
pub mod commands;
pub mod counters;
pub mod histogram;
pub mod hung_cores;
pub mod latency;
pub mod live;
pub mod local_counter;
pub mod logs;
pub mod metric;
pub mod otlp;
pub mod peers;
pub mod profile;
pub mod prometheus;
pub mod protocols;
pub mod refusals;
pub mod slow_log;
pub mod snapshot;
pub mod table;
pub mod trace;
pub mod usage;
pub mod work;
