//! The settings parser of the binary, included as source because a binary cannot be imported. `args` and `failure`
//! replace the two modules through which it depends on the client commands.

#![allow(dead_code, reason = "the targets use neither the help nor the warnings")]

#[path = "../../../cli/src/serve/line.rs"]
pub mod line;
#[path = "../../../cli/src/serve/settings/mod.rs"]
pub mod settings;

pub mod args {
    pub fn is_client_variable(_: &str) -> bool {
        false
    }
}

pub mod failure {
    pub type Result<T> = std::result::Result<T, Failure>;

    pub struct Failure(String);

    impl Failure {
        pub fn new(message: impl Into<String>) -> Self {
            Self(message.into())
        }

        pub fn usage(message: impl Into<String>) -> Self {
            Self::new(message)
        }
    }
}
