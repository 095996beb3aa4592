//! The models that readers report: their settings, and their objections to a change (CF-29, decision 102). Performs no
//! I/O. A model is untrusted input, so all work on it is bounded.
//!
//! A stored model has no secret's default. In doubt, a model accepts a value.

mod conversions;
pub(super) mod model;
pub(super) mod objections;
pub(crate) mod outline;
#[cfg(test)]
mod tests;

/// Marks a subschema whose value the application's own code sees first, so that anything may be valid.
const UNCHECKED: &str = "x-unchecked";
/// Marks a subschema in which texts, numbers and booleans are converted to each other, at any depth.
const CONVERTS: &str = "x-converts";
