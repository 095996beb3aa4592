//! Tests the checkers with handwritten faults, and against a brute-force search. `testing/simulation/tests/checkers.rs`
//! tests them with the long histories of simulated clusters.

mod brute_force;
mod hand;
mod planted;
mod planted_leases;
mod planted_watches;
mod small_history;
mod store;
