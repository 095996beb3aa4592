//! The CLI's settings parser, included by path because a binary crate cannot be a dependency. The other modules are
//! stubs for those that would otherwise pull in the client commands.

#![allow(dead_code, unused_imports, reason = "the targets use only the parsers")]

#[path = "../../../tools/cli/src/conventions.rs"]
pub mod conventions;
#[path = "../../../tools/cli/src/settings/mod.rs"]
pub mod settings;
#[path = "../../../tools/cli/src/units.rs"]
pub mod units;

pub mod globals {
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
