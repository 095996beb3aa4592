//! Tests of the hub as a whole, on the store in `model`.

mod against_model;
mod checker;
pub(super) mod model;
mod resources;
mod scenarios;
