//! The commands as users type them, with members in processes of their own.

mod cluster;
mod commands;
mod etcdctl;
mod inspect;
mod recipes;
mod secured;
mod start_lines;
mod support;
mod users;
