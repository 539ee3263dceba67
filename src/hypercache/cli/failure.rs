//! How a command ends. The exit codes are a contract with scripts: see docs/administration.md.

use std::process::ExitCode;

/// The result of a command that did its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Yes,
    /// The key is missing, the cluster is not healthy, or a copy left keys behind.
    No,
}

impl Answer {
    pub fn of(is_yes: bool) -> Self {
        if is_yes { Self::Yes } else { Self::No }
    }

    pub fn exit_code(self) -> ExitCode {
        ExitCode::from(u8::from(self == Self::No))
    }
}

/// Why a command could not do its work. Messages never contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The command line asks for something impossible.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Failed(String),
    /// The server is unreachable or busy. A later try may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The source of a copy has lost its keys, so what was read is all that is left of them.
    #[error("{0}")]
    Emptied(String),
    /// Credentials are missing, wrong or insufficient.
    #[error("{0}")]
    Denied(String),
    #[error("interrupted")]
    Interrupted,
    /// The reader of standard output has seen enough, as `head` does.
    #[error("standard output is closed")]
    OutputClosed,
}

impl Failure {
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Usage(_) => 2,
            Self::Failed(_) | Self::Unavailable(_) | Self::Emptied(_) | Self::OutputClosed => 3,
            Self::Denied(_) => 4,
            Self::Interrupted => 130,
        })
    }
}
