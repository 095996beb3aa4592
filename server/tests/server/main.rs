//! Tests of the server through its client API. They are one program, because linking a program takes as long as
//! running its tests.

mod auth;
mod bad_input;
mod cluster;
mod common;
mod diagnosis;
mod full_disk;
mod gateway;
mod greedy;
mod kv;
mod lease;
mod limits;
mod load;
mod maintenance;
mod metrics;
mod permissions;
mod process;
mod recipes;
mod restore;
mod security;
mod watch;
