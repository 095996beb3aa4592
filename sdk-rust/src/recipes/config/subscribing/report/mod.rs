//! Stores a reader's report, its model and its verdict on a release.

mod batch_wait;
mod model_keeper;
mod recorder;
pub(crate) mod reporter;
