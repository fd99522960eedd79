//! Handlers, one file per resource. Each extracts, parses, calls the backend and converts the result, and decides
//! nothing.

mod ancestors;
pub(crate) mod backups;
pub(crate) mod build;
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
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod follows;
pub(crate) mod gateway;
pub(crate) mod history;
pub(crate) mod images;
pub(crate) mod logins;
pub(crate) mod logs;
pub(crate) mod networks;
pub(crate) mod nodes;
pub(crate) mod secrets;
pub(crate) mod sent_files;
pub(crate) mod services;
pub(crate) mod snapshots;
pub(crate) mod stack_storage;
pub(crate) mod stacks;
pub(crate) mod swarm;
pub(crate) mod system;
pub(crate) mod tasks;
pub(crate) mod unsupported;
pub(crate) mod volume_copies;
pub(crate) mod volumes;
