//! Container engine of one node: containers, exec, logs, images, volumes.
//!
//! Entry points: [`containers::Containers`], [`logs::read`], [`images::Images`], [`volumes::Volumes`].

pub mod containers;
pub mod disk;
pub mod history;
pub mod images;
pub mod log_drivers;
pub mod logs;
pub mod runtime;
pub mod sent_files;
pub mod storage_files;
pub mod volumes;
