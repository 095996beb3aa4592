//! Tests the client against real Folkmoot and etcd servers, including over faulty connections.

#[macro_use]
mod support;

mod authority;
mod certificates;
mod cluster;
mod config;
mod environments;
mod faults;
mod figures;
mod kv;
mod limits;
mod locks;
mod login;
mod models;
mod promises;
mod registry;
mod releases;
mod rolling_restarts;
mod session;
mod silent_members;
mod tls;
mod watch;
mod write_ids;
