//! End-to-end tests that run the CLI as a user would, against members in separate processes.

mod children;
mod cluster;
mod commands;
mod completion;
mod contexts;
mod etcdctl;
mod inspect;
mod lists;
mod operator_errors;
mod outages;
mod problems;
mod recipes;
mod recovery;
mod secured;
mod services;
mod start_lines;
mod support;
mod users;
