//! The handlers of Docker's routes, one file per resource. Each extracts, parses, calls the backend and converts the
//! result, and decides nothing.

mod ancestors;
pub(crate) mod build;
mod build_context;
pub(crate) mod build_logins;
mod build_output;
mod build_query;
mod build_session;
pub(crate) mod container_create;
pub(crate) mod container_files;
pub(crate) mod container_list;
mod container_resources;
pub(crate) mod containers;
mod dial;
mod disk_usage;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod images;
pub(crate) mod logs;
pub(crate) mod networks;
pub(crate) mod nodes;
pub(crate) mod secrets;
pub(crate) mod services;
pub(crate) mod swarm;
pub(crate) mod system;
pub(crate) mod tasks;
pub(crate) mod unsupported;
pub(crate) mod volumes;
