//! Tests of the server through its client API. They share one test binary, because linking a binary takes as long as
//! running its tests.

mod auth;
mod bad_input;
mod cluster;
mod common;
mod diagnosis;
mod full_disk;
mod gateway;
mod greedy;
mod history;
mod kv;
mod lease;
mod limits;
mod load;
mod maintenance;
mod metrics;
mod permissions;
mod process;
mod quotas;
mod recipes;
mod restore;
mod security;
mod shares;
mod space;
mod watch;
